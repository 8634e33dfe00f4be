"""The frames of one connection to a host."""

import asyncio
import json
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, NoReturn

from ._limits import Destinations, Limits
from ._results import Result
from ._runs import Runs
from ._socket import SILENCE_SECONDS, Socket
from ._text import split_object, to_json

_PROTOCOL = 1
_HELLO_SECONDS = 2.0


@dataclass(frozen=True)
class _Welcome:
    hello_seconds: float
    max_result_bytes: int
    max_messages: int


class Connection:
    """`identity` has the members of `hello` that never change. `on_frame` is called after each frame from the host."""

    def __init__(self, socket: Socket, identity: dict[str, object], runs: Runs, on_frame: Callable[[], None]) -> None:
        self.socket = socket
        self._identity = identity
        self._runs = runs
        self._on_frame = on_frame
        self._welcome: _Welcome | None = None
        self._destinations: dict[str, Destinations] = {}
        self._results: asyncio.Queue[tuple[str, Result]] = asyncio.Queue()
        self._hello_changed = asyncio.Event()
        #: The concurrency in each `hello` that has had no `welcome` yet.
        self._unanswered: list[int] = []
        self._confirmed = 0

    @property
    def is_welcomed(self) -> bool:
        return self._welcome is not None

    @property
    def expects_runs(self) -> bool:
        """A `run` can be under way until the host has answered a `hello` with a concurrency of 0."""
        return self._confirmed > 0 or any(self._unanswered)

    def announce_stop(self) -> None:
        self._hello_changed.set()

    async def exchange_frames(self) -> None:
        """Raises when the connection ends. No frame is processed after that, so the next `hello` lists every job."""
        try:
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(self._send_hellos())
                tasks.create_task(self._send_results())
                tasks.create_task(self._receive())
                tasks.create_task(self._watch_for_silence())
        finally:
            self._runs.on_result = None

    async def _send_hellos(self) -> NoReturn:
        runs = self._runs
        while True:
            sent, concurrency = time.monotonic(), runs.concurrency
            self._unanswered.append(concurrency)
            hello = {"frame": "hello", "protocol": _PROTOCOL, **self._identity, "types": runs.types}
            await self.socket.send(to_json(hello | {"concurrency": concurrency, "jobs": runs.ids}))
            while concurrency == runs.concurrency and (seconds := sent + self._hello_seconds() - time.monotonic()) > 0:
                self._hello_changed.clear()
                with suppress(TimeoutError):
                    async with asyncio.timeout(seconds):
                        await self._hello_changed.wait()

    def _hello_seconds(self) -> float:
        return self._welcome.hello_seconds if self._welcome else _HELLO_SECONDS

    async def _send_results(self) -> NoReturn:
        while True:
            run, result = await self._results.get()
            assert self._welcome, "results are queued only after the first welcome"
            limits = self._welcome.max_result_bytes, self._welcome.max_messages
            await self.socket.send(result.to_frame(run, *limits), text=True)

    async def _receive(self) -> NoReturn:
        while True:
            frame = split_object(await self.socket.recv(decode=True))
            # After a freeze, the job of a frame that has waited may have run elsewhere.
            self._raise_if_silent()
            self._handle(frame)
            self._on_frame()

    async def _watch_for_silence(self) -> NoReturn:
        while True:
            await asyncio.sleep(self.socket.seconds_left)
            self._raise_if_silent()

    def _raise_if_silent(self) -> None:
        if self.socket.seconds_left <= 0:
            raise TimeoutError(f"the host has not renewed the lease for {SILENCE_SECONDS} s")

    def _handle(self, frame: dict[str, str]) -> None:
        """Takes the text of each member, so that the payload keeps its own."""
        kind: str = _read(frame, "frame", str)
        if kind == "welcome":
            self._handle_welcome(frame)
        elif kind == "run":
            seconds = _read(frame, "time_ms", int) / 1000
            keep_since = _read(frame, "keep_since_ms", int) if "keep_since_ms" in frame else None
            run, types = _read(frame, "run", str), _read(frame, "types", list)
            self._runs.start(run, types, seconds, frame.get("event", ""), keep_since)
        elif kind == "done":
            self._runs.release(_read(frame, "run", str))

    def _handle_welcome(self, frame: dict[str, str]) -> None:
        if (protocol := _read(frame, "protocol", int)) != _PROTOCOL:
            raise ValueError(f"the host uses protocol {protocol}, and this library {_PROTOCOL}; upgrade sprag-client")
        hello_seconds = min(_HELLO_SECONDS, _read(frame, "lease_ms", int) / 3000)
        welcome = _Welcome(hello_seconds, _read(frame, "max_result_bytes", int), _read(frame, "max_messages", int))
        if "destinations" in frame:
            endpoints = _read(frame, "destinations", dict)
            self._destinations = {name: Destinations.from_json(value) for name, value in endpoints.items()}
        self._runs.limits = Limits(welcome.max_result_bytes, welcome.max_messages, self._destinations)
        if self._welcome is None:
            self._runs.on_result = self._queue_result
            for run, result in self._runs.results.items():
                self._queue_result(run, result)
        if welcome != self._welcome:
            self._welcome = welcome
            self._hello_changed.set()
        # The host may also send a `welcome` of its own accord.
        if self._unanswered:
            self._confirmed = self._unanswered.pop(0)

    def _queue_result(self, run: str, result: Result) -> None:
        self._results.put_nowait((run, result))


def _read(frame: dict[str, str], name: str, kind: type) -> Any:
    value = json.loads(frame.get(name, "null"))
    if type(value) is not kind:
        raise ValueError(f"the host has sent a frame without a valid `{name}`")
    return value
