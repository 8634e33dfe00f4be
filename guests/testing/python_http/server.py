"""A loopback HTTP server that writes its responses byte for byte, including broken ones."""

import gzip
import json
import ssl
import threading
from collections.abc import Callable
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

OK = b"HTTP/1.1 200 OK\r\n"
CHUNKED = OK + b"Transfer-Encoding: chunked\r\n\r\n2\r\nab\r\n"
FIXED = {
    "/redirect": b"HTTP/1.1 302 Found\r\nLocation: /chunked\r\nContent-Length: 0\r\n\r\n",
    "/chunked": CHUNKED + b"1\r\nc\r\n0\r\n\r\n",
    "/large": OK + b"Content-Length: 2000\r\n\r\n" + bytes(2000),
    "/cookies": OK + b"Set-Cookie: a=1\r\nSet-Cookie: b=2\r\nETag: x\r\nx-amz-meta-k: v\r\nContent-Length: 0\r\n\r\n",
}
THEN_CLOSE = {
    "/until-close": OK + b"\r\nabc",
    "/hang-up": b"",
    "/short": OK + b"Content-Length: 9\r\n\r\nabc",
    "/short-chunked": CHUNKED,
}
THEN_WAIT = {"/silent": b"", "/stall": CHUNKED}
PAIR, NOTIFICATIONS = threading.Barrier(2), threading.Semaphore(0)
SYNCHRONIZED: dict[str, Callable[[], object]] = {
    "/pair": PAIR.wait,
    "/notify": NOTIFICATIONS.release,
    "/notified": NOTIFICATIONS.acquire,
}


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self) -> None:
        path, body = self.path.partition("?")[0], self.read_body()
        if path in FIXED | THEN_CLOSE | THEN_WAIT:
            self.wfile.write((FIXED | THEN_CLOSE | THEN_WAIT)[path])
            self.close_connection |= path not in FIXED
            if path in THEN_WAIT:
                self.rfile.read()
        elif path.startswith("/status/"):
            self.respond(b"", int(path.split("/")[2]), "Retry-After: 7\r\n")
        elif path == "/gzip":
            self.respond(gzip.compress(b"abc", mtime=0), headers="Content-Encoding: gzip\r\n")
        elif path == "/echo":
            echo = {name: ", ".join(self.headers.get_all(name, [])) for name in ("cookie", "content-type", "x-key")}
            echo |= {"request": f"{self.command} {self.path}", "start": body[:30].decode(), "length": str(len(body))}
            self.respond(json.dumps(echo).encode())
        else:
            SYNCHRONIZED[path]()
            self.respond(b"done")

    do_HEAD = do_PATCH = do_POST = do_PUT = do_GET

    def read_body(self) -> bytes:
        if not self.headers["Transfer-Encoding"]:
            return self.rfile.read(int(self.headers["Content-Length"] or 0))
        body = b""
        while chunk := self.rfile.read(int(self.rfile.readline(), 16) + 2)[:-2]:
            body += chunk
        return body

    def respond(self, body: bytes, status: int = 200, headers: str = "") -> None:
        head = f"HTTP/1.1 {status} {HTTPStatus(status).phrase}\r\n{headers}Content-Length: {len(body)}\r\n\r\n"
        self.wfile.write(head.encode() + (b"" if self.command == "HEAD" else body))

    def handle(self) -> None:
        # A TLS handshake need not contain the line break that the base class waits for.
        if self.rfile.peek(1)[:1] == b"\x16":  # type: ignore[attr-defined]
            self.wfile.write(b"HTTP/1.1 400 Bad Request\r\n\r\n")
        else:
            super().handle()

    def log_message(self, *_: object) -> None:
        """Keeps the test's output short."""


def start(certificate: Path | None = None, key: Path | None = None) -> str:
    """Returns the server's URL."""
    server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
    if certificate:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(certificate, key)
        server.socket = context.wrap_socket(server.socket, server_side=True)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return f"{'https://localhost' if certificate else 'http://127.0.0.1'}:{server.server_port}"
