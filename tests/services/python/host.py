"""A fake host for the tests of the Python worker. The conformance suite checks the protocol itself."""

import json
import threading
import unittest
import uuid
from collections import defaultdict
from contextlib import suppress
from queue import Queue
from typing import Any

from sprag_client import Message
from sprag_client.service import Service
from sprag_client.service._event import write_event
from websockets.exceptions import ConnectionClosed
from websockets.sync.server import ServerConnection, serve

LIMIT = 60
WELCOME = {"frame": "welcome", "protocol": 1, "lease_ms": 15_000, "max_result_bytes": 2**24, "max_messages": 1000}


class FakeHost:
    """Welcomes every `hello`, and acknowledges every result."""

    def __init__(self, **options: Any) -> None:
        self.connected, self.stopping = threading.Event(), threading.Event()
        self.close_codes: Queue[int | None] = Queue()
        self.results: dict[str, Queue[dict[str, Any]]] = defaultdict(Queue)
        self.server = serve(self.serve, "127.0.0.1", 0, max_size=None, **options)
        self.url = f"http://127.0.0.1:{self.server.socket.getsockname()[1]}"
        threading.Thread(target=self.server.serve_forever, daemon=True).start()

    def serve(self, socket: ServerConnection) -> None:
        with suppress(ConnectionClosed):
            for frame in map(json.loads, socket):
                if frame["frame"] == "result":
                    socket.send(json.dumps({"frame": "done", "run": frame["run"]}))
                    self.results[frame["run"]].put(frame)
                    continue
                socket.send(json.dumps(WELCOME))
                self.socket = socket
                (self.connected if frame["concurrency"] else self.stopping).set()
        self.close_codes.put(socket.close_code)

    def start(self, type: str = "Test", time_ms: int = 300_000, data: str = "null", **attributes: str) -> str:
        """Returns the run's id. `data` is JSON text."""
        assert self.connected.wait(LIMIT), "no worker has connected"
        event = json.loads(write_event(Message(type), 1, 1)) | attributes
        run = uuid.uuid4().hex
        self.results[run] = Queue()
        frame = {"frame": "run", "run": run, "types": [type], "time_ms": time_ms, "event": event}
        self.socket.send(f'{json.dumps(frame)[:-2]},"data":{data}}}}}')
        return run

    def finish(self, run: str) -> dict[str, Any]:
        """Returns the result, with the frame's `cause` if it has one."""
        frame = self.results[run].get(timeout=LIMIT)
        return frame["result"] | {name: frame[name] for name in frame.keys() & {"cause"}}

    def run(self, type: str = "Test", **members: Any) -> dict[str, Any]:
        return self.finish(self.start(type, **members))


class WorkerTestCase(unittest.TestCase):
    def setUp(self) -> None:
        super().setUp()
        self.host, self.service = FakeHost(), Service()
        self.addCleanup(self.host.server.shutdown)

    def start(self, **options: Any) -> None:
        self.enterContext(self.service.start("billing", url=self.host.url, **options))
