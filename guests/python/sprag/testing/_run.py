"""One run of a handler: its input and its uncommitted effects."""

import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field
from datetime import timedelta
from typing import TYPE_CHECKING, Any

from componentize_py_types import Err
from wit_world.imports import types

from .. import _time
from .._net import traffic
from ._values import LogLine, Published, Request, RunResult, Statement, Timer

if TYPE_CHECKING:
    from . import TestHost

#: The longest time to live or timer delay.
MAX_MILLIS = 3650 * 86_400_000

active: ContextVar["Run | None"] = ContextVar("run", default=None)


def current() -> "Run":
    if run := active.get():
        return run
    raise RuntimeError("the host was called outside a handler; run this code through TestHost.deliver()")


class NeedsStep(BaseException):
    """Not an `Exception`, because the host stops such a run and its code cannot catch that."""


def current_for(action: str) -> "Run":
    """The run, for an action that a workflow's function may take only inside a step."""
    run = current()
    if run.is_outside_step:
        text = f"a workflow function cannot {action} outside a step; move this code into w.step"
        run.refusal = run.refusal or text
        raise NeedsStep(text)
    return run


@contextmanager
def _environment(variables: dict[Any, Any]) -> Iterator[dict[Any, Any]]:
    """Replaces the contents of `os.environ`, and yields the previous ones. The C library keeps its own copy."""
    environ: Any = os.environ
    previous, environ._data = environ._data, variables
    try:
        yield previous
    finally:
        environ._data = previous


@dataclass
class Run:
    host: "TestHost"
    message: types.Message
    attempt: int
    metadata: dict[str, Any]
    #: All pending timers, with this run's changes.
    timers: list[Timer]
    #: Expiry times in milliseconds, with this run's changes.
    expiries: dict[str, int]
    delivery_count: int = 1
    #: The `Instance` whose tasks run here, if this is a workflow's run.
    instance: Any = None
    is_outside_step: bool = False
    #: The first action that needed a step. Fails the run, whatever the function does next.
    refusal: str | None = None
    #: Drops log lines, during a replay and while a suspended function is unwound.
    is_muted: bool = False
    writes: dict[str, bytes | None] = field(default_factory=dict)
    published: list[Published] = field(default_factory=list)
    statements: list[Statement] = field(default_factory=list)
    #: The open transaction on the test's database.
    database: Any = None
    #: Whether a statement has written. A rollback does not reset it.
    has_written: bool = False
    requests: list[Request] = field(default_factory=list)
    logs: list[LogLine] = field(default_factory=list)
    #: Published messages and timers so far.
    messages: int = 0
    output_bytes: int = 0
    #: Fails the run, whatever the handler returns.
    exceeded_limit: str | None = None
    #: Fails a run that would have succeeded.
    denied_destination: str | None = None
    #: The kind and text of the first exceeded limit, or else of the first refused effect.
    refused_effect: tuple[str, str] | None = None
    #: The effects at the start of each open transaction or savepoint.
    marks: dict[int, dict[str, Any]] = field(default_factory=dict)
    stub_error: BaseException | None = None
    #: The test's environment variables, which the handler does not see.
    variables: dict[Any, Any] = field(default_factory=dict)

    def refuse(self, kind: str, name: str, text: str) -> None:
        for pattern in self.host.ignore_refusals:
            if name == pattern or (pattern.endswith("*") and name.startswith(pattern[:-1])):
                return
        if not self.refused_effect or (_is_limit(kind) and not _is_limit(self.refused_effect[0])):
            advice = f'. If the handler can do without it: ignore_refusals = ["{name}"]'
            self.refused_effect = (kind, text.removesuffix(".") + advice)

    def end_transaction(self, *, commit: bool) -> None:
        if database := self.database:
            self.database = None
            with traffic.suspend():
                database.close(commit=commit)

    @contextmanager
    def calling_stub(self) -> Iterator[None]:
        """Keeps a stub's exception, such as a failed assertion, which the handler would turn into its own failure."""
        try:
            with traffic.suspend(), _environment(self.variables):
                yield
        except BaseException as error:
            self.stub_error = self.stub_error or error
            raise

    def execute(self, handle: Callable[[types.Message], types.Success]) -> RunResult:
        token = active.set(self)
        try:
            # As in a component. It also hides the developer's proxies and credentials from libraries.
            variables = {"HOME": "/nonexistent", **self.host.env}
            encoded = {os.environ.encodekey(name): os.environ.encodevalue(value) for name, value in variables.items()}
            with _environment(encoded) as self.variables:
                returned = handle(self.message)
        except Err as error:
            if isinstance(error.__cause__, KeyboardInterrupt):
                raise error.__cause__ from None
            returned = error.value
        finally:
            active.reset(token)
        return self.conclude(returned)

    def conclude(self, returned: Any) -> RunResult:
        """The host's verdict on the result of a handler or a step."""
        if self.stub_error:
            raise self.stub_error
        if self.refusal:
            return RunResult("failed", kind="needs-step", text=self.refusal)
        if self.exceeded_limit:
            return RunResult("failed", kind="output-limit", text=self.exceeded_limit)
        if self.refused_effect:
            kind, text = self.refused_effect
            return RunResult("failed", kind=kind, text=text)
        if self.denied_destination and not isinstance(returned, types.Failure_DeadLetter):
            return RunResult("failed", kind="publish-not-allowed", text=self.denied_destination)
        return _to_result(returned)


def _is_limit(kind: str) -> bool:
    return kind.endswith("-too-much")


def _to_result(returned: Any) -> RunResult:
    match returned:
        case types.Success_Discard(reason):
            return RunResult("discard", reason=reason)
        case types.Success_Handoff(types.Handoff(reason, external_id, time)):
            return RunResult("handoff", reason=reason, external_id=external_id, expected_by=time and _time(time))
        case types.Failure_Transient(types.Transient(text, delay)):
            return RunResult("transient", text=text, retry_after=_to_delay(delay))
        case types.Failure_Failed(types.Failed(kind, text, delay)):
            return RunResult("failed", kind=kind.strip() or "component-error", text=text, retry_after=_to_delay(delay))
        case types.Failure_DeadLetter(types.DeadLetter(reason, text)):
            return RunResult("dead-letter", reason=reason, text=text)
    return RunResult("done")


def _to_delay(millis: int | None) -> timedelta | None:
    return None if millis is None else timedelta(milliseconds=millis)
