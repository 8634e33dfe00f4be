"""A worker's process in the history check, and what its frames show about its lease and its runs."""

import json
import math
import threading
from collections import deque
from collections.abc import Callable
from time import monotonic
from typing import Any

from combinations import Combination
from databases import Database
from relay import Observer, Relay
from services import Process
from websockets.frames import Frame, Opcode
from websockets.protocol import Protocol, Side

CONCURRENCY = 16
LEASE = 15.0


def read_frames(receiver: Side, receive: Callable[[dict[str, Any]], None]) -> Observer:
    """Parses one direction of a connection, which begins with the head of an HTTP request or response."""
    protocol, head, message = Protocol(receiver, max_size=None), bytearray(), bytearray()

    def observe(data: bytes) -> None:
        if not head.endswith(b"\r\n\r\n"):
            start, separator, data = (bytes(head) + data).partition(b"\r\n\r\n")
            head[:] = start + separator
        if data and head.startswith((b"GET ", b"HTTP/1.1 101 ")):
            protocol.receive_data(data)
        for frame in protocol.events_received():
            if isinstance(frame, Frame) and frame.opcode in (Opcode.TEXT, Opcode.CONT):
                message.extend(frame.data)
                if frame.fin:
                    receive(json.loads(message))
                    message.clear()

    return observe


class Instance(Process):
    """It connects through a relay of its own. All times are those of `monotonic`."""

    def __init__(self, combination: Combination, ledger: Database, port: int, token: str) -> None:
        self.relay = Relay(port, self.observe)
        variables = {"DRIVER": combination.driver, "DATABASE_URL": ledger.url, "CONCURRENCY": CONCURRENCY}
        url = f"http://127.0.0.1:{self.relay.port}"
        super().__init__(combination.language, SPRAG_URL=url, SPRAG_TOKEN=token, **variables)
        # For each renewal of the lease, the times of its `hello` and its `welcome`.
        self.renewals: list[tuple[float, float]] = []
        # For each `run` frame, its event's id and its time.
        self.runs: list[tuple[str, float]] = []
        self.repeats = self.transient_results = 0
        self.has_announced_stop = False
        self.exited_at = math.inf
        self.has_exited = threading.Event()
        # A fault holds this, so that a deadly job does not end the process under it.
        self.reservation = threading.Lock()

    def __str__(self) -> str:
        return f"{self.language} {self.process.pid}"

    def launch(self) -> None:
        super().launch()
        threading.Thread(target=self.record_exit, daemon=True).start()

    def record_exit(self) -> None:
        self.process.wait()
        self.exited_at = monotonic()
        self.has_exited.set()

    def observe(self) -> tuple[Observer, Observer]:
        hellos: deque[float] = deque()

        def receive(frame: dict[str, Any]) -> None:
            match frame["frame"]:
                case "hello":
                    hellos.append(monotonic())
                    self.has_announced_stop |= frame["concurrency"] == 0
                case "welcome" if hellos:
                    self.renewals.append((hellos.popleft(), monotonic()))
                case "run":
                    self.runs.append((frame["event"]["id"], monotonic()))
                case "result":
                    self.repeats += bool(frame.get("repeat"))
                    self.transient_results += frame["result"]["result"] == "transient"

        return read_frames(Side.SERVER, receive), read_frames(Side.CLIENT, receive)

    def find_lapse(self, after: float) -> float:
        """The earliest time at which the lease that held at `after` can have lapsed.

        The store renews a lease between a `hello` and its `welcome`. It is therefore certain to last for `LEASE` from
        the `hello`, and certain to have been renewed only at the `welcome`.
        """
        expiry = -math.inf
        for hello, welcome in sorted(self.renewals, key=lambda renewal: renewal[1]):
            if welcome > max(expiry, after):
                break
            expiry = max(expiry, hello + LEASE)
        return expiry
