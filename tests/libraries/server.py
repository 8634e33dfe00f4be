"""A fake of the HTTP services that the cases call. It checks no credentials."""

import gzip
import hashlib
import json
import re
from http.server import BaseHTTPRequestHandler
from urllib.parse import parse_qsl, urlsplit

ECHOED_HEADERS = ("authorization", "content-type", "cookie", "idempotency-key", "x-order")


class Services(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    objects = {}

    def log_message(self, *_):
        pass

    def read_body(self):
        if self.headers.get("transfer-encoding") != "chunked":
            return self.rfile.read(int(self.headers.get("content-length", 0)))
        body = b""
        while size := int(self.rfile.readline(), 16):
            body += self.rfile.read(size + 2)[:-2]
        self.rfile.readline()
        return body

    def respond(self, status, body, *headers):
        if not isinstance(body, bytes):
            body, headers = json.dumps(body).encode(), (("Content-Type", "application/json"), *headers)
        self.send_response(status)
        for name, value in (*headers, ("Content-Length", len(body))):
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body)

    def serve(self):
        url, body = urlsplit(self.path), self.read_body()
        headers = {name: self.headers[name] for name in ECHOED_HEADERS if name in self.headers}
        # `sprag invoke` masks a credential wherever it appears in the result.
        if "authorization" in headers:
            headers["authorization"] = hashlib.sha256(headers["authorization"].encode()).hexdigest()
        echo = {"method": self.command, "query": url.query, "headers": headers, "body": body.decode("latin-1")}
        if boundary := self.headers.get_boundary():
            echo = json.loads(json.dumps(echo).replace(boundary, "BOUNDARY"))
        form = dict(parse_qsl(body.decode("latin-1")))
        match url.path.split("/")[1:]:
            case ["echo"]:
                self.respond(200, echo)
            case ["redirect"]:
                self.respond(303, b"", ("Location", "/echo?redirected"))
            case ["gzip"]:
                text = gzip.compress("Grüße".encode())
                self.respond(200, text, ("Content-Encoding", "gzip"), ("Content-Type", "text/plain; charset=utf-8"))
            case ["login"]:
                self.respond(200, b"", ("Set-Cookie", "a=1; Path=/"), ("Set-Cookie", "b=2; Path=/"))
            case ["status", status]:
                self.respond(int(status), {"message": "refused"})
            case ["v1", "payment_intents"] if form["amount"] == "0":
                self.respond(402, {"error": {"type": "card_error", "code": "card_declined", "message": "Declined"}})
            case ["v1", "payment_intents"]:
                self.respond(200, {"id": "pi_1", "object": "payment_intent", "description": json.dumps(echo)})
            case ["repos", "shop", "orders", "issues"]:
                self.respond(201, {"number": 7, "echo": echo})
            case ["2010-04-01", "Accounts", _, "Messages.json"]:
                self.respond(
                    201, {"sid": "SM1", "body": json.dumps(echo), "date_sent": "Tue, 01 Jul 2025 08:00:00 +0000"}
                )
            case ["invoices", *key]:
                self.serve_s3("/".join(key), body)
            case _:
                self.respond(404, {"message": "Not Found"})

    def serve_s3(self, key, body):
        if not re.match(r"AWS4-HMAC-SHA256 Credential=test/.*Signature=[0-9a-f]{64}$", self.headers["authorization"]):
            self.respond(403, b"<Error><Code>AccessDenied</Code></Error>")
        elif self.command == "PUT":
            self.objects[key] = body
            self.respond(200, b"", ("ETag", '"1"'))
        elif not key:
            items = (f"<Contents><Key>{k}</Key><Size>{len(v)}</Size></Contents>" for k, v in self.objects.items())
            self.respond(200, f"<ListBucketResult>{''.join(items)}</ListBucketResult>".encode())
        elif key in self.objects:
            self.respond(200, self.objects[key])
        else:
            self.respond(404, b"<Error><Code>NoSuchKey</Code><Message>No such key</Message></Error>")

    do_GET = do_POST = do_PUT = do_DELETE = serve
