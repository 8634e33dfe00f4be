"""A fake host for unit tests."""

import logging
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from dataclasses import KW_ONLY, dataclass, field
from datetime import UTC, datetime, timedelta
from types import ModuleType
from typing import Any

from wit_world.imports import types

from .. import _properties, _time
from .._arguments import since_epoch, to_body, to_bytes, to_millis
from .._logging import _HostHandler
from . import _isolation
from ._run import Run
from ._values import Limits, LogLine, Published, Request, Response, RunResult, SqlError, State, Statement, Timer

__all__ = [
    "Limits",
    "LogLine",
    "Published",
    "Request",
    "Response",
    "RunResult",
    "SqlError",
    "Statement",
    "TestHost",
    "Timer",
]

_isolation.install()


@dataclass
class TestHost:
    """Runs a handler in the test's process. A test can change the fields between deliveries."""

    # Keeps pytest from collecting this class.
    __test__ = False

    handler: ModuleType
    _: KW_ONLY
    config: dict[str, Any] = field(default_factory=dict)
    now: datetime | None = None
    """Freezes the clock inside the handler. Needs the package `time-machine`. A naive time is UTC."""
    http: Callable[[Request], Response | OSError | None] | None = None
    """Gets the requests of `sprag.http` and of HTTP libraries. Returns a response, a `ConnectionError`, a
    `ConnectionRefusedError`, a `TimeoutError`, or None to deny the request."""
    sql: Callable[[Statement], list[dict[str, Any]] | int | SqlError] | None = None
    """Returns rows, the number of changed rows, or the database's error."""
    destinations: list[str] | None = None
    """The queues and topics that the handler may publish to. Default: any."""
    limits: Limits = field(default_factory=Limits)
    endpoint: str = "test"
    state: State = field(default_factory=State, init=False)
    """Committed state."""
    timers: list[Timer] = field(default_factory=list, init=False)
    """Pending timers, earliest first."""
    _expiries: dict[str, int] = field(default_factory=dict, init=False)
    _deliveries: int = field(default=0, init=False)

    def deliver(
        self,
        event_type: str,
        *,
        json: Any = None,
        body: str | bytes | None = None,
        properties: dict[str, Any] | None = None,
        message_id: str | None = None,
        event_id: str | None = None,
        session_id: str | None = None,
        correlation_id: str | None = None,
        content_type: str | None = None,
        subject: str | None = None,
        reply_to: str | None = None,
        reply_to_session_id: str | None = None,
        attempt: int = 1,
        metadata: dict[str, Any] | None = None,
    ) -> RunResult:
        """Runs one message, and commits its effects if the result is `done` or `handoff`."""
        # The constructor would replace the logging and asyncio setup of the whole test process.
        world = object.__new__(self.handler.WitWorld)
        claimed = world.describe().event_types
        if event_type not in claimed and "*" not in claimed:
            raise ValueError(f"the handler does not claim {event_type}; it claims {', '.join(claimed)}")
        self.state.update({key: to_bytes(f"state[{key!r}]", value, "set_json") for key, value in self.state.items()})
        self._deliveries += 1
        message_id = message_id or f"test-{self._deliveries}"
        metadata = {"system_properties": {}, **(metadata or {})}
        if reply_to_session_id:
            metadata["system_properties"] = metadata["system_properties"] | {"reply-to-session-id": reply_to_session_id}
        self._expire_keys()
        with _freeze_clock(self.now), _capture_logging():
            message = types.Message(
                message_id=message_id,
                event_id=event_id or message_id,
                event_type=event_type,
                session_id=session_id,
                correlation_id=correlation_id,
                content_type=content_type or (None if json is None else "application/json"),
                subject=subject,
                reply_to=reply_to,
                enqueued_at=self._millis(),
                properties=_properties(properties or {}),
                body=to_body(json, body) or b"",
                body_kind=types.BodyKind_Data(),
            )
            run = Run(self, message, attempt, metadata, list(self.timers), dict(self._expiries))
            with _isolation.refusing_native_clients():
                result = run.execute(world)
        result.requests, result.logs = run.requests, run.logs
        if result.result in ("done", "handoff"):
            result.published, result.statements = run.published, run.statements
            self.timers, self._expiries = run.timers, run.expiries
            for key, value in run.writes.items():
                if value is None:
                    self.state.pop(key, None)
                else:
                    self.state[key] = value
        return result

    def advance(self, duration: timedelta) -> list[RunResult]:
        """Moves `now` forward, expires keys, fires the timers that become due, and returns their runs."""
        self.now = _time(self._millis())
        end = self.now + timedelta(milliseconds=to_millis("duration", duration))
        runs: list[RunResult] = []
        while self.timers and (due := self.timers[0].message.at) and due <= end:
            if len(runs) == 10_000:
                raise RuntimeError("10000 timers fired in one call; does one recur without a delay?")
            fields = vars(self.timers.pop(0).message)
            self.now = max(self.now, due)
            runs.append(self.deliver(**{name: fields[name] for name in fields.keys() - {"entity", "at"}}))
        self.now = end
        self._expire_keys()
        return runs

    def _millis(self) -> int:
        return since_epoch(self.now or datetime.now(UTC)) // timedelta(milliseconds=1)

    def _expire_keys(self) -> None:
        now = self._millis()
        for key in [key for key, at in self._expiries.items() if at <= now]:
            self.state.pop(key, None)
            del self._expiries[key]


def _freeze_clock(now: datetime | None) -> AbstractContextManager[object]:
    if now is None:
        return nullcontext()
    try:
        import time_machine
    except ImportError as error:
        raise ImportError("TestHost.now needs the time-machine package: pip install time-machine") from error
    return time_machine.travel(now.astimezone(UTC) if now.tzinfo else now.replace(tzinfo=UTC), tick=False)


@contextmanager
def _capture_logging() -> Iterator[None]:
    root, handler = logging.getLogger(), _HostHandler()
    level = root.level
    root.setLevel(logging.INFO if level == logging.WARNING else level)
    root.addHandler(handler)
    try:
        yield
    finally:
        root.removeHandler(handler)
        root.setLevel(level)
