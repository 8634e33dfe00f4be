"""A fake payment provider, which records the JSON bodies of the requests that it receives."""

import json
import time
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread

# Other runs get time to read while a request is in flight. No expected value depends on it.
LATENCY_SECONDS = 0.05


class Recorder(ThreadingHTTPServer):
    request_queue_size = 64

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), RecordingHandler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.bodies: list[dict] = []


class RecordingHandler(BaseHTTPRequestHandler):
    server: Recorder

    def do_POST(self) -> None:
        self.server.bodies.append(json.loads(self.rfile.read(int(self.headers["content-length"]))))
        time.sleep(LATENCY_SECONDS)
        self.wfile.write(b"HTTP/1.1 204 No Content\r\nconnection: close\r\n\r\n")


@contextmanager
def record_requests() -> Iterator[Recorder]:
    with Recorder() as server:
        Thread(target=server.serve_forever).start()
        try:
            yield server
        finally:
            server.shutdown()
