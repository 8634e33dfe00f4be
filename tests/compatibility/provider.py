"""The HTTP service that the recorded workflows call. It keeps the idempotency key of each request."""

from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread

ERROR_STATUSES = {
    "retrying/charge": 503,
    "join/charge": 503,
    "arguments/pay": 503,
    "cancelled/refund": 503,
    "failed/charge": 402,
}
UNANSWERED = "interrupted/charge"


class Provider(ThreadingHTTPServer):
    request_queue_size = 64

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), RequestHandler)
        self.address = f"127.0.0.1:{self.server_port}"
        # Pairs of SESSION/STEP and key.
        self.requests: list[tuple[str, str]] = []


class RequestHandler(BaseHTTPRequestHandler):
    server: Provider

    def do_POST(self) -> None:
        step = self.path.removeprefix("/")
        self.server.requests.append((step, self.headers["Idempotency-Key"]))
        if step == UNANSWERED:
            # Returns when the host is killed.
            self.rfile.read()
            return
        body = f"old {step.split('/')[1]}".encode()
        self.send_response_only(ERROR_STATUSES.get(step, 200))
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


@contextmanager
def running_provider() -> Iterator[Provider]:
    with Provider() as provider:
        Thread(target=provider.serve_forever).start()
        try:
            yield provider
        finally:
            provider.shutdown()
