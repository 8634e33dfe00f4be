"""A fake of the part of Confluent's Schema Registry API that serializers and Sprag use."""

import json
import ssl
import threading
import uuid
from collections import defaultdict
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qs, unquote, urlsplit


class FakeRegistry:
    def __init__(self):
        self.schemas = []
        self.subjects = defaultdict(list)
        # The schemas of other contexts, by subject and id.
        self.contexts = {}
        # A status with which every request fails.
        self.failure = None
        self.authorization = None

    def register(self, subject, schema):
        if schema not in self.schemas:
            self.schemas.append(schema)
        versions = self.subjects[subject]
        if schema not in versions:
            versions.append(schema)
        number = self.schemas.index(schema) + 1
        ids = {"id": number, "guid": str(uuid.UUID(int=number))}
        return schema | ids | {"subject": subject, "version": versions.index(schema) + 1}

    def respond(self, path, authorization, body):
        if self.failure or authorization != self.authorization:
            return self.failure or 401, {"error_code": self.failure or 401, "message": f"refused {authorization}"}
        context = self.contexts.get(parse_qs(urlsplit(path).query).get("subject", [None])[0], {})
        match [unquote(part) for part in urlsplit(path).path.split("/")[1:]]:
            case ["subjects", subject, *_] if body:
                return 200, self.register(subject, json.loads(body))
            case ["subjects", subject, "versions", version]:
                return 200, self.register(subject, self.subjects[subject][int(version) - 1])
            case ["schemas", "types"]:
                return 200, ["AVRO", "JSON", "PROTOBUF"]
            case ["schemas", "guids", guid]:
                return 200, self.schemas[uuid.UUID(guid).int - 1]
            case ["schemas", "ids", number] if int(number) in context:
                return 200, context[int(number)]
            case ["schemas", "ids", number] if int(number) <= len(self.schemas):
                return 200, self.schemas[int(number) - 1]
            case ["schemas", "ids", _]:
                return 404, {"error_code": 40403, "message": "Schema not found"}
        return 404, {"error_code": 404, "message": "HTTP 404 Not Found"}

    @contextmanager
    def serve(self, keystore=None):
        """Yields its URL."""
        respond = self.respond

        class Handler(BaseHTTPRequestHandler):
            def do_GET(self):
                request = self.rfile.read(int(self.headers.get("content-length", 0)))
                status, result = respond(self.path, self.headers.get("authorization"), request)
                body = json.dumps(result).encode()
                self.send_response(status)
                self.send_header("content-length", str(len(body)))
                self.end_headers()
                self.wfile.write(body)

            def do_POST(self):
                self.do_GET()

            def log_message(self, *_):
                pass

        with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
            if keystore:
                context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
                context.load_cert_chain(keystore)
                server.socket = context.wrap_socket(server.socket, server_side=True)
            threading.Thread(target=server.serve_forever, args=[0.05], daemon=True).start()
            try:
                yield f"{'https' if keystore else 'http'}://127.0.0.1:{server.server_port}"
            finally:
                server.shutdown()
