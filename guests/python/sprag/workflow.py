"""Workflows: functions that continue across waits, crashes and deployments.

    from datetime import timedelta

    from sprag import WitWorld
    from sprag.workflow import workflow

    @workflow("PlaceOrder", receives=["Approved"])
    async def place(w, message):
        order = message.json()
        payment = await w.step("pay", pay, order)  # calls pay(key, order)
        if not await w.receive("Approved", timeout=timedelta(hours=1)):
            return await w.step("refund", refund, payment)
        return await w.call("shipping", "Ship", json=order)

The host continues a workflow by running its function again from the start, with the recorded results. Outside a step,
the clock, `random` and `uuid4` therefore give the same values in every replay. State, SQL, HTTP, publishing,
`os.urandom` and `secrets` fail there. A step passes data on only by returning it: its other changes to memory are
undone.

An operation is a future that is open from its creation, and progresses whether or not anything awaits it. Use
`asyncio.gather` or `TaskGroup` to join several, `w.scope` for a deadline, and `w.wait` for the first result.
`asyncio.wait` with `FIRST_COMPLETED` and the timers of `asyncio` work only inside a step.

A cancellation stays in force: open and later operations raise `Cancelled`, unless they have `cancellable=False`.

Results, statuses and inputs are JSON by the rules of `sprag`, and None is no value.
"""

import inspect
from collections.abc import Awaitable, Callable, Iterable, Mapping
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass, field
from datetime import timedelta
from typing import Any, TypeVar

from wit_world.imports import envelope, types
from wit_world.imports import workflow as _host

from . import _arguments as _check
from . import _functions, _trial, _workflow_execution, _workflows, failed
from ._workflow_errors import Cancelled, TimedOut, WorkflowMessage
from ._workflow_execution import Scope
from ._workflow_loop import Operation, Restart, from_document, to_document

__all__ = [
    "CANCEL_WORKFLOW",
    "Cancelled",
    "Operation",
    "Problem",
    "Progress",
    "Restart",
    "StepProgress",
    "TimedOut",
    "Workflow",
    "workflow",
    "workflow_progress",
]

CANCEL_WORKFLOW = "sprag.CancelWorkflow"
"""The type of the message that cancels a session's workflows. Its optional JSON body has `workflow` and `reason`."""

_MAX_PROGRESS_BYTES = 64 << 10

_Function = TypeVar("_Function", bound=Callable[..., Awaitable[Any]])


def workflow(event_type: str, *, receives: str | Iterable[str] = ()) -> Callable[[_Function], _Function]:
    """Registers `async def function(w, message)` as the workflow that messages of this type start.

    `receives` lists the types of its signals, none of which can also have a function registered with `on`. The function
    returns its output, `w.restart(...)` or `discard(...)`."""
    event_type = _check.to_text("the event type in @workflow(...)", event_type)
    signals = _to_types("receives", receives)

    def register(function: _Function) -> _Function:
        for name in (event_type, *signals):
            if name == "*" or not name.strip():
                raise ValueError(f"a workflow needs the names of its event types; got {name!r}")
            if name in _functions:
                raise ValueError(f"{name} has a function registered with @on, so workflow {event_type} cannot use it")
        _workflows[event_type] = _Definition(event_type, signals, function)
        return function

    return register


class Workflow:
    """The first argument of a workflow's function. A step can use only its `report_progress`.

    An operation that fails raises `sprag.Failure`, with its `kind`, text and `details`. One that a cancellation ends
    raises `Cancelled`. `cancellable=False` shields it from the cancellation of its workflow, scope or task."""

    def __init__(self, scope: Scope) -> None:
        self._scope = scope

    def step(
        self,
        name: str,
        code: Callable[..., Any],
        *args: Any,
        timeout: timedelta | None = None,
        max_attempts: int | None = None,
        give_up_after: timedelta | None = None,
        cancellable: bool = True,
        undo: Callable[..., Any] | None = None,
    ) -> Operation:
        """Runs `code(key, *args)`, sync or async, until it succeeds. The result is its value, read back as JSON.

        That value commits together with the step's state, SQL and published messages. `key` is an idempotency key: the
        same for every try of this step, and different for every other step. Names can repeat.

        `args` are copied now, and a replay that gives others is `nondeterministic`. They can be the values that `sprag`
        writes as JSON, bytes, timedeltas, messages, pydantic models, and top-level classes and functions. `code` sees
        other variables as they are when the function next waits, so values that change belong in `args`.

        `failed(...)`, `dead_letter(...)` and a library's error for a permanent 4xx response end the step. Other errors
        are retried with backoff, as is a try that takes longer than `timeout`. The step fails as `gave-up` after
        `max_attempts` failed tries, or when a try fails `give_up_after` after the first. After a cancellation, a
        running try finishes and gives its result, and no further try begins.

        `undo` reverses the step. If the step succeeds, and a scope around it then ends with an error or the workflow
        ends as cancelled, the host runs `undo(key, result, *args)` as a shielded step with a key of its own. The latest
        undo runs first. Once a step with an undo has been tried, it is retried until it has an outcome even if it is
        cancelled, so it cannot have `max_attempts` or `give_up_after`."""
        self._scope.check_outside_step()
        name = _check.to_text("name", name)
        if not callable(code):
            raise _check.wrong_type("code", "a function that takes the step's key", code)
        step = _host.Step(name, _to_optional_millis("give_up_after", give_up_after), _to_cancellable(cancellable))
        return self._scope.open_step(step, code, args, _to_limits(timeout, max_attempts), _to_undo(undo))

    def sleep(self, delay: timedelta, *, cancellable: bool = True) -> Operation:
        """Waits for this long. The session's other messages run meanwhile."""
        self._scope.check_outside_step()
        return self._scope.open_sleep(_check.to_millis("delay", delay), _to_cancellable(cancellable))

    def receive(
        self,
        event_types: str | Iterable[str],
        *,
        timeout: timedelta | None = None,
        key: Mapping[str, Any] | None = None,
        cancellable: bool = True,
    ) -> Operation:
        """Waits for a signal of one of these types. The result is its `Message`, or None after `timeout`.

        The types must be among the workflow's `receives`. A signal that arrives early is kept. With a `key`, such as
        `{"approver": "legal"}`, it takes only a signal whose JSON payload has these members; the others stay kept."""
        self._scope.check_outside_step()
        receive = _host.Receive(_to_types("event_types", event_types), _to_optional_millis("timeout", timeout))
        if key is not None and not isinstance(key, Mapping):
            raise _check.wrong_type("key", "a dict of the members that the signal must have", key)
        members = None if key is None else _check.to_compact_json("key", dict(key)).decode()
        return self._scope.open_receive(receive, members, _to_cancellable(cancellable))

    def call(
        self,
        entity: str,
        event_type: str,
        *,
        json: Any = None,
        session_id: str | None = None,
        args: list[Any] | tuple[Any, ...] = (),
        cancellable: bool = True,
        undo: Callable[..., Any] | None = None,
    ) -> Operation:
        """Sends a message to a handler or workflow, by default in this session, and waits for its reply or output.

        `entity` is a queue, a topic that passes the message to one subscription, or `topic/subscription`. The result is
        the reply's JSON, its bytes if it has another content type, or None if there is no reply or body. Invalid JSON
        fails as `bad-reply`. A cancellation is passed on to a called workflow, and the call ends when that has.

        `args` tell repeated calls apart. A replay compares them as it does a step's. They are not sent. `undo` is
        as for a step, and gets the reply as its result."""
        self._scope.check_outside_step()
        if not isinstance(args, list | tuple):
            raise _check.wrong_type("args", "a list or a tuple", args)
        call = _host.Call(
            _check.to_text("entity", entity),
            _check.to_text("event_type", event_type),
            _check.to_optional_text("session_id", session_id),
            to_document("json", json),
            _to_cancellable(cancellable),
        )
        return self._scope.open_call(call, tuple(args), _to_undo(undo))

    def scope(
        self, *, timeout: timedelta | None = None, cancellable: bool = True
    ) -> AbstractAsyncContextManager["Workflow"]:
        """Groups the operations that are opened through its own `w`: `async with w.scope(timeout=...) as w:`.

        They are cancelled at the timeout and when the block ends, and the statement ends once none of them is open. It
        raises `TimedOut` if the block has ended with the `Cancelled` of that timeout. `cancellable=False` shields the
        block from outer cancellation, including that of its task.

        After the block, its `w` stands for the enclosing scope again. Pass `w` as an argument to a task that runs
        beside the block, because a closure would see the assignment."""
        self._scope.check_outside_step()
        millis = _to_optional_millis("timeout", timeout)
        return _Block(self._scope.create_scope(millis, _to_cancellable(cancellable)))

    def wait(
        self, awaitables: Iterable[Awaitable[Any]], *, timeout: timedelta | None = None, cancellable: bool = True
    ) -> Operation:
        """Gives the result or the error of the first awaitable that ends, or None after `timeout`. It cancels nothing.

        With a timeout, a result of None becomes True. If several have ended already, the first in the list counts. A
        coroutine is started as a task. If another awaitable fails, that is logged as a warning, and fails the workflow
        only if you await it."""
        self._scope.check_outside_step()
        if inspect.isawaitable(awaitables) or not isinstance(awaitables, Iterable):
            raise _check.wrong_type("awaitables", "a list of operations, tasks or coroutines", awaitables)
        items = list(awaitables)
        for item in items:
            if not inspect.isawaitable(item):
                raise _check.wrong_type("an item of awaitables", "an operation, a task or a coroutine", item)
        if not items and timeout is None:
            raise ValueError("awaitables must not be empty without a timeout")
        return self._scope.open_wait(items, _to_optional_millis("timeout", timeout), _to_cancellable(cancellable))

    def drop_undos(self) -> None:
        """Makes the operations that have succeeded in this scope so far final, so that their undos never run."""
        self._scope.check_outside_step()
        self._scope.drop_undos()

    def set_status(self, status: Any) -> None:
        """Sets the status that `workflow_progress` returns. It has at most 64 KiB as JSON."""
        self._scope.check_outside_step()
        self._scope.set_status(to_document("status", status))

    def report_progress(self, value: Any) -> None:
        """Shows a value among the `uncommitted` of `workflow_progress`, until the next call or the end of this try.

        Only a step can call this. The value has at most 64 KiB as JSON. Readers can miss one, so report totals."""
        if not self._scope.is_in_step:
            raise failed("needs-step", "a workflow cannot report progress outside a step; use w.set_status")
        body = _check.to_compact_json("progress", value)
        if len(body) > _MAX_PROGRESS_BYTES:
            # An ordinary error would repeat the step's request without end.
            raise failed("output-limit", f"progress has {len(body)} bytes as JSON; the limit is {_MAX_PROGRESS_BYTES}")
        if not _trial.is_active():
            _host.report_progress(_host.Document("application/json", body))

    def restart(self, json: Any = None) -> Restart:
        """Return this to start the function again, with an empty journal and with `json` as its message's body."""
        self._scope.check_outside_step()
        return Restart(to_document("json", json))


class _Block:
    def __init__(self, scope: Scope) -> None:
        self._scope = scope

    async def __aenter__(self) -> Workflow:
        self._scope.enter()
        return Workflow(self._scope)

    async def __aexit__(self, _kind: object, error: BaseException | None, _trace: object) -> None:
        await self._scope.leave(error)


@dataclass
class Problem:
    """The reason why a workflow has no output."""

    kind: str
    text: str


@dataclass
class StepProgress:
    """The last value that a running try has passed to `Workflow.report_progress`."""

    step: str
    attempt: int
    """Counted from 1."""
    value: Any


@dataclass
class Progress:
    """The state of a workflow."""

    phase: str
    """`running`, `completed`, `cancelled` or `failed`."""
    status: Any
    """The last value passed to `Workflow.set_status`."""
    output: Any
    """The return value of a completed workflow."""
    error: Problem | None
    waiting_for: list[str]
    """Its open operations, such as `step pay` or `receive Approved`."""
    uncommitted: list[StepProgress] = field(default_factory=list, kw_only=True)
    """The reports of its running steps, whose tries can still fail. Empty except in a query."""


def workflow_progress(event_type: str) -> Progress | None:
    """The workflow of this type in the session of a plain handler's message or query.

    None if it has not started, or has expired."""
    event_type = _check.to_text("event_type", event_type)
    progress = _host.get_progress(event_type)
    return None if progress is None else _to_progress(progress, _host.get_step_progress(event_type))


def _to_progress(progress: _host.Progress, reports: Iterable[_host.StepProgress] = ()) -> Progress:
    return Progress(
        phase=progress.phase.name.lower(),
        status=from_document(progress.status),
        output=from_document(progress.output),
        error=Problem(progress.problem.kind, progress.problem.text) if progress.problem else None,
        waiting_for=progress.waiting_for,
        uncommitted=[StepProgress(report.step, report.attempt, from_document(report.value)) for report in reports],
    )


@dataclass
class _Definition:
    """`WitWorld` calls these methods, so that a handler without workflows does not load this module."""

    event_type: str
    receives: list[str]
    function: Callable[..., Awaitable[Any]]

    def declare(self) -> None:
        _host.declare(self.event_type, self.receives)

    def run(self, raw: types.Message) -> types.Success:
        def start(scope: Scope) -> Awaitable[Any]:
            return self.function(Workflow(scope), WorkflowMessage(raw, envelope.payload()))

        return _workflow_execution.handle(start, raw.session_id)


def _to_types(name: str, value: object) -> list[str]:
    if isinstance(value, str | bytes) or not isinstance(value, Iterable):
        return [_check.to_text(name, value)]
    names = [_check.to_text(f"a type in {name}", item) for item in value]
    # The journal records the order, and equal sets can have different orders.
    return sorted(names) if isinstance(value, set | frozenset) else list(dict.fromkeys(names))


def _to_cancellable(value: object) -> bool:
    if not isinstance(value, bool):
        raise _check.wrong_type("cancellable", "a bool", value)
    return value


def _to_undo(value: Callable[..., Any] | None) -> Callable[..., Any] | None:
    if value is not None and not callable(value):
        raise _check.wrong_type("undo", "a function that takes a key and the result", value)
    return value


def _to_limits(timeout: object, max_attempts: object) -> _host.StepLimits | None:
    if timeout is None and max_attempts is None:
        return None
    attempts = None if max_attempts is None else _check.to_integer("max_attempts", max_attempts, 0, 2**32 - 1)
    return _host.StepLimits(_to_optional_millis("timeout", timeout), attempts)


def _to_optional_millis(name: str, value: object) -> int | None:
    return None if value is None else _check.to_millis(name, value)
