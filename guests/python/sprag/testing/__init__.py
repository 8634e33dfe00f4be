"""A fake host for unit tests.

Workflows run on virtual time, as far as they can after each message, answer or `advance`:

    host = TestHost(handler, call=lambda call: {"parcel": 7}, crash_in_steps=True)
    host.deliver("PlaceOrder", session_id="o-1", json=order)
    assert host.workflow("PlaceOrder", "o-1").waiting_for == ["receive Approved"]
    host.advance(timedelta(hours=1))
    assert host.workflow("PlaceOrder", "o-1").output == "refunded"

They need the program `sprag`, on the PATH or in the variable SPRAG.

The function is replayed after every step, and fails as `nondeterministic` if it does not repeat its operations. Outside
a step, the clocks, `uuid4` and the functions of `random` repeat their values; a `random.Random()` of your own does
not. Unlike the host, the test host must unwind a suspended function, so its `finally` blocks run without any effect on
the host.
"""

import logging
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from dataclasses import KW_ONLY, dataclass, field
from datetime import UTC, datetime, timedelta
from functools import cached_property
from types import ModuleType
from typing import Any

from wit_world.imports import types

from .. import _properties, _time
from .._arguments import since_epoch, to_body, to_bytes, to_millis
from .._logging import _HostHandler
from ..workflow import CANCEL_WORKFLOW
from . import _isolation
from ._run import Run
from ._values import (
    NO_ANSWER,
    Call,
    DeadLetter,
    Limits,
    LogLine,
    Published,
    Request,
    Response,
    RunResult,
    SessionState,
    SqlError,
    State,
    Statement,
    StepTry,
    Timer,
    WorkflowState,
)
from ._workflow_relay import WorkflowRelay

__all__ = [
    "NO_ANSWER",
    "Call",
    "DeadLetter",
    "Limits",
    "LogLine",
    "Published",
    "Request",
    "Response",
    "RunResult",
    "SessionState",
    "SqlError",
    "Statement",
    "StepTry",
    "TestHost",
    "Timer",
    "WorkflowState",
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
    env: dict[str, str] = field(default_factory=dict)
    """The variables in `os.environ` during a run. Top-level code sees those of the test's process instead."""
    now: datetime | None = None
    """Freezes the clock inside the handler. Needs the package `time-machine`. A naive time is UTC. A workflow's
    message sets it if it is None."""
    http: Callable[[Request], Response | OSError | None] | None = None
    """Gets the requests of `sprag.http` and of HTTP libraries. Returns a response, a `ConnectionError`, a
    `ConnectionRefusedError`, a `TimeoutError`, or None to deny the request."""
    sql: Callable[[Statement], list[dict[str, Any]] | int | SqlError] | None = None
    """Returns rows, the number of changed rows, or the database's error."""
    database: str | None = field(default=None, repr=False)
    """The URL of a PostgreSQL database for all SQL, in place of the `sql` stub. Each run or step is one transaction,
    which commits if it succeeds. Needs the package `psycopg`."""
    call: Callable[[Call], Any] | None = None
    """Gets the calls of workflows. Returns the reply as a JSON value or bytes, `sprag.failed(...)`, or `NO_ANSWER`.
    Without a stub, every call waits for `answer`."""
    crash_in_steps: bool = False
    """Crashes once in every step: drops its result and effects, replays, and runs it again with the same key."""
    destinations: list[str] | None = None
    """The queues and topics that the handler may publish to or call. Default: any."""
    limits: Limits = field(default_factory=Limits)
    endpoint: str = "test"
    ignore_refusals: list[str] = field(default_factory=list)
    """As in sprag.toml."""
    sql_aliases: list[str] = field(default_factory=list)
    """Further addresses that mean `database`, as URLs or in the form `HOST:PORT/DATABASE`."""
    allow_requests_after_writes: bool = False
    """As in sprag.toml."""
    state: State = field(default_factory=State, init=False)
    """Committed state."""
    timers: list[Timer] = field(default_factory=list, init=False)
    """Pending timers, earliest first."""
    dead_letters: list[DeadLetter] = field(default_factory=list, init=False)
    """The signals that workflows have refused or not received. One that precedes its workflow is kept for 7 days."""
    warnings: list[str] = field(default_factory=list, init=False)
    """The host's warnings about workflows, such as a step that did not run because it had no shield. Each is also
    issued as a `UserWarning`."""
    _expiries: dict[str, int] = field(default_factory=dict, init=False)
    _timer_hops: dict[str, int] = field(default_factory=dict, init=False)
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
        delivery_count: int = 1,
        metadata: dict[str, Any] | None = None,
    ) -> RunResult:
        """Runs one message, and commits its effects if the result is `done` or `handoff`.

        After a workflow's start, signal or cancellation, the workflow runs until it waits. The result is that of the
        message, with the effects of those steps added; `workflow` tells how the workflow fared."""
        claimed = self._relay.describe(self._world())
        is_for_workflow = self._relay.claims(event_type)
        if not is_for_workflow and event_type not in claimed and "*" not in claimed:
            raise ValueError(f"the handler does not claim {event_type}; it claims {', '.join(claimed)}")
        if is_for_workflow:
            self.now = _time(self._millis())
        self._deliveries += 1
        message_id = message_id or f"test-{self._deliveries}"
        metadata = {"system_properties": {}, **(metadata or {})}
        if reply_to_session_id:
            metadata["system_properties"] = metadata["system_properties"] | {"reply-to-session-id": reply_to_session_id}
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
        if is_for_workflow:
            return self._relay.deliver(message, metadata)
        with self._begin_run(message, metadata) as (run, _):
            run.attempt = attempt
            run.delivery_count = delivery_count
            result = run.execute(self._world().handle)
            # As in the host, an unreadable body fails a message that has a session, unless it is a call.
            is_ordered = session_id is not None and reply_to != "$caller"
            if is_ordered and (result.result, result.reason) == ("dead-letter", "bad-body"):
                result = RunResult("failed", kind="bad-body", text=result.text)
            result.requests, result.logs = run.requests, run.logs
            if result.result in ("done", "handoff"):
                self._commit(run, result)
        return result

    def advance(self, duration: timedelta) -> list[RunResult]:
        """Moves `now` forward, expires keys, fires the timers that become due, and returns their runs.

        Workflows continue too. Each time at which they do adds one result, which has the effects of their steps, and
        the error of a function that failed."""
        self.now = _time(self._millis())
        end = self.now + timedelta(milliseconds=to_millis("duration", duration))
        runs: list[RunResult] = []
        while True:
            timer = self.timers[0].message.at if self.timers else None
            wake = self._relay.next_wake()
            due = min((time for time in (timer, wake) if time), default=None)
            if due is None or due > end:
                break
            if len(runs) == 10_000:
                raise RuntimeError("10000 timers fired in one call; does one recur without a delay, or a step fail?")
            self.now = max(self.now, due)
            if due == timer:
                fields = vars(self.timers.pop(0).message)
                runs.append(self.deliver(**{name: fields[name] for name in fields.keys() - {"entity", "at"}}))
            elif run := self._relay.run_due():
                runs.append(run)
        self.now = end
        self._expire_keys()
        return runs

    def workflow(self, event_type: str, session_id: str | None = None) -> WorkflowState | None:
        """The session's workflow of this type, or None if it has not started."""
        return self._relay.inspect(event_type, session_id)

    def cancel(
        self,
        session_id: str | None = None,
        *,
        workflow: str | None = None,
        reason: str | None = None,
        force: bool = False,
    ) -> RunResult:
        """Cancels the session's workflows, or only that of this type. `force` ends them without their compensation."""
        request = {"workflow": workflow, "reason": reason, "force": force}
        return self.deliver(CANCEL_WORKFLOW, session_id=session_id, json=request)

    def answer(self, call: Call, reply: Any = None) -> RunResult:
        """Answers an open call with a JSON value, bytes or `sprag.failed(...)`, and continues its workflow."""
        return self._relay.answer(call, reply)

    def resubmit(self, event_type: str, session_id: str | None = None) -> RunResult:
        """Continues a workflow whose function has failed. A step or call whose failure it did not catch runs again."""
        return self._relay.resubmit(event_type, session_id)

    @cached_property
    def _relay(self) -> WorkflowRelay:
        return WorkflowRelay(self)

    def _world(self) -> Any:
        # The constructor would replace the logging and asyncio setup of the whole test process.
        return object.__new__(self.handler.WitWorld)

    @contextmanager
    def _begin_run(self, message: types.Message, metadata: dict[str, Any]) -> Iterator[tuple[Run, Any]]:
        """Yields a run, and its clock if `now` is set."""
        self.state.update({key: to_bytes(f"state[{key!r}]", value, "set_json") for key, value in self.state.items()})
        self._expire_keys()
        with _freeze_clock(self.now) as clock, _capture_logging(), _isolation.refusing_native_clients():
            run = Run(self, message, 1, metadata, list(self.timers), dict(self._expiries))
            try:
                yield run, clock
            finally:
                run.end_transaction(commit=False)

    def _commit(self, run: Run, result: RunResult) -> None:
        run.end_transaction(commit=True)
        result.published += run.published
        result.statements += run.statements
        self.timers, self._expiries = run.timers, run.expiries
        for key, value in run.writes.items():
            if value is None:
                self.state.pop(key, None)
            else:
                self.state[key] = value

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
        raise ImportError(
            "TestHost.now and workflows need the time-machine package: pip install time-machine"
        ) from error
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
