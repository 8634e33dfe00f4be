"""A fake host for one worker. It records the worker's frames, and has no leases or messages of its own."""

import json
import socket
import threading
import time
from contextlib import suppress
from decimal import Decimal
from typing import Any

from events import Step, encode_script, new_name, read_result
from fixture import LIMIT, until
from websockets.exceptions import ConnectionClosed
from websockets.frames import Frame as WebSocketFrame
from websockets.frames import Opcode
from websockets.http11 import Request, Response
from websockets.sync.server import ServerConnection, serve

Frame = dict[str, Any]
WELCOME = {
    "frame": "welcome",
    "protocol": 1,
    "lease_ms": 15_000,
    "max_run_bytes": 8_000_000,
    "max_result_bytes": 51_380_224,
    "max_messages": 1000,
}
LIMITS = {"max_message_bytes": 16_777_216, "max_total_bytes": 16_777_216}
DESTINATIONS = {"billing": {"entities": {"out": 1_044_480, "billing": 1_044_480}, "unchecked": ["bus:"]} | LIMITS}


def encode_run(event: bytes, **members: Any) -> str:
    """The event keeps its exact text."""
    frame = {"frame": "run", "types": [json.loads(event)["type"]], "time_ms": 300_000} | members
    return f'{json.dumps(frame)[:-1]},"event":{event.decode()}}}'


class Connection:
    def __init__(self, websocket: ServerConnection) -> None:
        self.websocket = websocket
        self.frames: list[Frame] = []
        self.is_welcomed = False
        # The latest that a `welcome` has listed.
        self.destinations: Frame | None = None
        self.is_closed = False
        # The code that the worker closed with, if it sent one.
        self.close_code: int | None = None

    @property
    def hellos(self) -> list[Frame]:
        return [frame for frame in self.frames if frame["frame"] == "hello"]

    def results(self, run: str) -> list[Frame]:
        return [frame for frame in self.frames if frame["frame"] == "result" and frame["run"] == run]

    def send(self, frame: Frame) -> None:
        self.websocket.send(json.dumps(frame))

    def send_run(self, event: bytes, **members: Any) -> str:
        """Returns the run's id."""
        members = {"run": new_name()} | members
        self.websocket.send(encode_run(event, **members))
        return str(members["run"])

    def await_hello(self, count: int = 2) -> Frame:
        """Waits for more `hello` frames. The first may have been under way already, so the default is two."""
        wanted = len(self.hellos) + count
        until(lambda: len(self.hellos) >= wanted or self.is_closed)
        assert len(self.hellos) >= wanted, f"the connection has closed with the code {self.close_code}"
        return self.hellos[-1]

    def cut(self) -> None:
        """Ends the connection without a close frame, as a killed host does."""
        self.websocket.socket.shutdown(socket.SHUT_RDWR)


class Job:
    def __init__(self, host: "FakeHost", run: str) -> None:
        self.host, self.id = host, run

    @property
    def frames(self) -> list[Frame]:
        return [frame for connection in self.host.connections for frame in connection.results(self.id)]

    def await_frame(self) -> Frame:
        """Waits for the `result` frame, and leaves it unacknowledged."""
        with self.host.changed:
            assert self.host.changed.wait_for(lambda: self.frames, LIMIT), "the job has sent no result"
        return self.frames[0]

    def send_done(self) -> None:
        self.host.connection.send({"frame": "done", "run": self.id})

    def finish(self) -> dict[str, Any]:
        """Waits for the result, acknowledges it, and returns it in the form of `read_result`."""
        frame = self.await_frame()
        self.send_done()
        return read_result(frame)


class FakeHost:
    def __init__(self, destinations: Frame = DESTINATIONS, **welcome: Any) -> None:
        self.welcome, self.destinations = WELCOME | welcome, destinations
        self.answers_hellos = True
        # While this is set, each upgrade is refused with this status and detail.
        self.refusal: tuple[int, str] | None = None
        self.requests: list[Request] = []
        # A connection is listed from its first frame.
        self.connections: list[Connection] = []
        self.changed = threading.Condition()
        options: dict[str, Any] = {"max_size": None, "ping_interval": None, "compression": None}
        self.server = serve(self.serve, "127.0.0.1", 0, process_request=self.admit, **options)
        self.url = f"http://127.0.0.1:{self.server.socket.getsockname()[1]}"
        threading.Thread(target=self.server.serve_forever, daemon=True).start()

    def admit(self, websocket: ServerConnection, request: Request) -> Response | None:
        refusal = self.refusal
        self.requests.append(request)
        if not refusal:
            return None
        status, detail = refusal
        response = websocket.respond(status, json.dumps({"title": "Refused", "status": status, "detail": detail}))
        del response.headers["Content-Type"]
        response.headers["Content-Type"] = "application/problem+json"
        return response

    def serve(self, websocket: ServerConnection) -> None:
        connection = Connection(websocket)
        try:
            while True:
                text = websocket.recv()
                assert isinstance(text, str), "the worker has sent a binary frame"
                self.receive(connection, json.loads(text, parse_float=Decimal))
        except ConnectionClosed as closed:
            connection.close_code = closed.rcvd.code if closed.rcvd else None
        finally:
            connection.is_closed = True

    def receive(self, connection: Connection, frame: Frame) -> None:
        with self.changed:
            if frame["frame"] == "hello" and self.answers_hellos:
                changes = {} if connection.destinations == self.destinations else {"destinations": self.destinations}
                # Frames that the worker sent before it closed are still to be read.
                with suppress(ConnectionClosed):
                    connection.send(self.welcome | changes)
                connection.is_welcomed, connection.destinations = True, self.destinations
            connection.frames.append(frame)
            if len(connection.frames) == 1:
                self.connections.append(connection)
            self.changed.notify_all()

    @property
    def connection(self) -> Connection:
        """Waits until the latest connection is open and has had a `welcome`."""
        until(lambda: any(it.is_welcomed and not it.is_closed for it in self.connections[-1:]))
        return self.connections[-1]

    def change_destinations(self, destinations: Frame) -> None:
        """Waits until a `welcome` has listed them."""
        with self.changed:
            self.destinations = destinations
        until(lambda: self.connection.destinations == destinations)

    def await_connection_after(self, earlier: Connection) -> Connection:
        index = self.connections.index(earlier) + 1
        until(lambda: len(self.connections) > index)
        return self.connections[index]

    def reconnect(self) -> Connection:
        """Cuts the connection, and returns the next one."""
        earlier = self.connection
        earlier.cut()
        return self.await_connection_after(earlier)

    def start_event(self, event: bytes, **members: Any) -> Job:
        return Job(self, self.connection.send_run(event, **members))

    def start_slowly(self, event: bytes, seconds: int) -> Job:
        """Spreads the bytes of one `run` frame over that time, as a slow network does."""
        run, connection = new_name(), self.connection
        data = WebSocketFrame(Opcode.TEXT, encode_run(event, run=run).encode()).serialize(mask=False)
        size = len(data) // (seconds * 10)
        # The lock holds back each `welcome`, which cannot pass this frame.
        with self.changed:
            for start in range(0, len(data), size):
                connection.websocket.socket.sendall(data[start : start + size])
                time.sleep(0.1)
        return Job(self, run)

    def start(self, *steps: Step, **members: Any) -> Job:
        """Starts a `Script`. The members are those of the `run` frame."""
        return self.start_event(encode_script(*steps), **members)
