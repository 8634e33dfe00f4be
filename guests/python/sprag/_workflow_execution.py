"""Runs a workflow's function: its scopes, and the protocol with the host. Start at `handle`.

The host calls the handler once for each task, knows what is open, and decides what is cancelled.
"""

import asyncio
import contextvars
import itertools
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass
from functools import partial
from typing import Any

from wit_world.imports import types
from wit_world.imports import workflow as host

from . import _session, failed
from . import _workflow_errors as _errors
from ._workflow_errors import Cancelled, TimedOut, WorkflowMessage, leaves
from ._workflow_inputs import StepCode, digest
from ._workflow_loop import Operation, call_function, executions, from_document, to_ending
from ._workflow_operations import HostOperation, Wait
from ._workflow_steps import StepRunner, call_undo
from ._workflow_tasks import ScopedLoop, current_task

# A function can catch every cancellation and wait again, so unwinding it may never end.
_MAX_UNWIND_ROUNDS = 100

#: The scope of the innermost `async with` around the running code, whichever `w` that code uses.
_block = contextvars.ContextVar["Scope | None"]("block", default=None)


def handle(function: Callable[["Scope"], Any], session_id: str | None) -> types.Success:
    """Does the host's next task. Raises the error of the function or the step."""
    task = host.get_task()
    if isinstance(task, host.Task_Start):
        executions.append(Execution(function, session_id))
    execution: Execution = executions[-1]
    # Only the start message has the session.
    with _session.Scope(execution.session_id):
        if isinstance(task, host.Task_RunStep):
            host.set_step_result(execution.run_step(task.value))
        else:
            execution.run_function(task.value if isinstance(task, host.Task_Resume) else None)
    return types.Success_Done()


@dataclass
class _Operation:
    """An operation that has no outcome yet."""

    id: int
    future: HostOperation
    scope: "Scope"
    step: StepCode | None = None
    undo: StepCode | None = None
    #: The context of its opening, in which those run.
    context: contextvars.Context | None = None

    def set_code(self, step: StepCode | None, undo: StepCode | None) -> None:
        self.step = step
        self.undo = undo
        self.context = contextvars.copy_context()

    def fail(self, error: Exception) -> None:
        if not self.future.is_cancellable:
            self.scope.note_failure(error, self.future)
        self.future.set_exception(error)


class Scope:
    """What a `w` stands for. `Workflow` has checked the arguments."""

    def __init__(self, execution: "Execution", parent: "Scope | None", timeout: int | None, cancellable: bool) -> None:
        self._execution = execution
        self._parent = parent
        self._timeout = timeout
        self._is_cancellable = cancellable
        self.id = 0
        self.is_closed = False
        self._has_body_opened = False
        self.late_failure: BaseException | None = None
        self._late_operation: HostOperation | None = None
        #: Whether its own timeout has cancelled it. A cancelled task also waits for this.
        self.outcome = HostOperation(execution.loop, execution, cancellable=False, request_cancel=lambda: None)
        self._has_left = contextvars.ContextVar("has_left", default=False)

    @property
    def is_in_step(self) -> bool:
        return self._execution.is_in_step

    def check_outside_step(self) -> None:
        self._execution.check_outside_step()

    def set_status(self, status: host.Document | None) -> None:
        host.add_request(host.Request_SetStatus(status))

    def drop_undos(self) -> None:
        self._resolve().add_note(host.Note.DROP_UNDOS)

    def add_note(self, note: host.Note) -> None:
        # In a unit test, the garbage collector can close a coroutine of an earlier execution.
        if not self._execution.loop.is_closed():
            host.add_note(self.id, note)

    def open_step(
        self,
        step: host.Step,
        function: Callable[..., Any],
        arguments: tuple[Any, ...],
        limits: host.StepLimits | None,
        undo: Callable[..., Any] | None,
    ) -> HostOperation:
        encoded = digest(f"step {step.name!r}", arguments)
        code = StepCode(function, arguments)
        undo_code = StepCode(undo, arguments) if undo else None
        operation = host.Operation_Step(step)
        opened = self._open(operation, step.cancellable, arguments=encoded, limits=limits, has_undo=bool(undo))
        opened.set_code(code, undo_code)
        return opened.future

    def open_sleep(self, millis: int, cancellable: bool) -> HostOperation:
        return self._open(host.Operation_Sleep(millis), cancellable).future

    def open_receive(self, receive: host.Receive, key: str | None, cancellable: bool) -> HostOperation:
        return self._open(host.Operation_Receive(receive), cancellable, key=key).future

    def open_call(self, call: host.Call, arguments: tuple[Any, ...], undo: Callable[..., Any] | None) -> HostOperation:
        encoded = digest(f"call {call.event_type!r}", arguments)
        undo_code = StepCode(undo, arguments) if undo else None
        opened = self._open(host.Operation_Call(call), call.cancellable, arguments=encoded, has_undo=bool(undo))
        opened.set_code(None, undo_code)
        return opened.future

    def open_wait(self, awaitables: Iterable[Awaitable[Any]], timeout: int | None, cancellable: bool) -> Wait:
        execution = self._execution
        futures: list[asyncio.Future[Any]] = [asyncio.ensure_future(it, loop=execution.loop) for it in awaitables]
        on_end = partial(self.add_note, host.Note.WAIT_ENDED)
        wait = Wait(execution.loop, execution, cancellable, futures, on_end, has_timeout=timeout is not None)
        if _is_task_cancelled():
            wait.cancel()
        if timeout is not None and not wait.done():
            timer = self._open(host.Operation_Sleep(timeout), cancellable)
            wait.add_timer(timer.future, partial(execution.drop, timer.id))
        return wait

    def create_scope(self, timeout: int | None, cancellable: bool) -> "Scope":
        return Scope(self._execution, self._resolve(), timeout, cancellable)

    def enter(self) -> None:
        assert self._parent
        self.check_outside_step()
        if self.id:
            raise RuntimeError("a scope can be entered only once; call w.scope again")
        self._task = current_task()
        self.id = self._execution.create_id()
        membership = host.Membership(self.id, self._parent.id, self._is_cancellable)
        self._execution.open_scope(self, host.ScopeRequest(membership, self._timeout))
        self._outer_block = _note_opening_in(self._parent)
        _block.set(self)
        if self._task and not self._is_cancellable:
            self._task.enter_shield(self)

    def note_body_opening(self) -> None:
        if not self._has_body_opened and not self.is_closed:
            self._has_body_opened = True
            self.add_note(host.Note.BODY_HAS_OPENED)

    async def leave(self, error: BaseException | None) -> None:
        """Waits until nothing in the scope is open. Raises the error that replaces the block's own result."""
        assert self._parent
        if error:
            self.add_note(host.Note.SCOPE_FAILED)
        if isinstance(error, GeneratorExit):
            # The coroutine is being closed, and cannot wait.
            self.close(has_failed=False)
            return
        _block.set(self._outer_block)
        failure = _find_failure(error)
        self.close(has_failed=failure is not None)
        try:
            has_elapsed = await self.outcome
        finally:
            self._has_left.set(True)
            if self._task and not self._is_cancellable:
                self._task.leave_shield(self)
        reported = self.late_failure or (None if isinstance(failure, TimedOut) else failure)
        if reported:
            self._parent.note_failure(reported)
        if self._late_operation:
            # The block raises this error, so it counts as retrieved.
            self._late_operation.exception()
        if self.late_failure:
            raise self.late_failure
        if has_elapsed and error and not failure and _has_scope_cancellation(error):
            raise TimedOut(f"the scope has timed out after {self._timeout} ms") from error

    def close(self, *, has_failed: bool) -> None:
        self.is_closed = True
        if not self._execution.loop.is_closed():
            host.add_request(host.Request_CloseScope(host.ScopeClosing(self.id, has_failed)))

    def note_failure(self, error: BaseException, operation: HostOperation | None = None) -> None:
        """Of a shielded operation or a nested scope. After the body's end, no code may be left to read it."""
        if self.is_closed and self.late_failure is None:
            self.late_failure = error
            self._late_operation = operation
            self.add_note(host.Note.SCOPE_FAILED)

    def _resolve(self) -> "Scope":
        """`as w` outlasts its block, so for the code that follows the block, `w` is the enclosing scope again."""
        return self._parent._resolve() if self._parent and self._has_left.get() else self

    def _open(
        self,
        operation: host.Operation,
        cancellable: bool,
        *,
        arguments: bytes | None = None,
        key: str | None = None,
        limits: host.StepLimits | None = None,
        has_undo: bool = False,
    ) -> _Operation:
        execution = self._execution
        scope = self._resolve()
        operation_id = execution.create_id()
        future = HostOperation(execution.loop, execution, cancellable, partial(_request_cancel, operation_id))
        membership = host.Membership(operation_id, scope.id, cancellable)
        opened = _Operation(operation_id, future, scope)
        execution.open(opened, host.OperationRequest(membership, operation, arguments, key, limits))
        if has_undo:
            host.add_note(operation_id, host.Note.HAS_UNDO)
        _note_opening_in(scope)
        if _is_task_cancelled():
            future.cancel()
        return opened


class Execution(StepRunner):
    """A workflow's function, from its start until its end."""

    def __init__(self, function: Callable[[Scope], Any], session_id: str | None) -> None:
        super().__init__()
        self.session_id = session_id
        self.loop = ScopedLoop()
        self._ids = itertools.count(1)
        self._operations: dict[int, _Operation] = {}
        self._scopes: dict[int, Scope] = {}
        self._root = Scope(self, None, None, cancellable=True)
        self._main = self.loop.create_task(call_function(partial(function, self._root)))
        self._has_received = False
        #: Set when the function has ended.
        self._result: host.Ending | BaseException | None = None

    def open(self, operation: _Operation, request: host.OperationRequest) -> None:
        self._operations[operation.id] = operation
        host.add_request(host.Request_Open(request))

    def open_scope(self, scope: Scope, request: host.ScopeRequest) -> None:
        self._scopes[scope.id] = scope
        host.add_request(host.Request_OpenScope(request))

    def create_id(self) -> int:
        return next(self._ids)

    def drop(self, operation_id: int) -> None:
        if self._operations.pop(operation_id, None):
            host.add_request(host.Request_Drop(operation_id))

    def run_step(self, step_try: host.StepTry) -> host.Document | None:
        operation = self._operations[step_try.id]
        assert operation.context is not None
        if operation.undo and (request := host.get_undo()):
            return self.try_step(partial(call_undo, operation.undo, request.value), operation.context, step_try.key)
        assert operation.step
        return self.try_step(operation.step.call, operation.context, step_try.key)

    def run_function(self, resumption: host.Resumption | None) -> None:
        """Runs until the function cannot continue. Raises its error at the outcome of the workflow's scope."""
        if resumption:
            self._deliver(resumption)
        self.loop.run_callbacks()
        if resumption and resumption.id == self._root.id:
            self._end()
        elif self._result is None and self._main.done():
            self._close()

    def unwind(self) -> None:
        """For the test host: ends the tasks now, so that their `finally` blocks cannot run during a later message."""
        self.is_in_step = False
        self.loop.set_exception_handler(lambda _loop, _context: None)
        for _ in range(_MAX_UNWIND_ROUNDS):
            if not self.loop.tasks:
                break
            for task in list(self.loop.tasks):
                if isinstance(waiter := task._fut_waiter, Operation):  # type: ignore[attr-defined]
                    asyncio.Future.cancel(waiter)
                asyncio.Task.cancel(task)
            self.loop.run_until_idle()
        self.loop.close()

    def _deliver(self, resumption: host.Resumption) -> None:
        outcome = resumption.outcome
        if scope := self._scopes.pop(resumption.id, None):
            scope.outcome.set_result(isinstance(outcome, host.Outcome_Elapsed))
        elif operation := self._operations.pop(resumption.id, None):
            self._finish(operation, outcome)

    def _finish(self, operation: _Operation, outcome: host.Outcome) -> None:
        future = operation.future
        if isinstance(outcome, host.Outcome_Returned):
            try:
                future.set_result(from_document(outcome.value))
            except ValueError as error:
                operation.fail(failed("bad-reply", f"the reply is not valid JSON: {error}"))
        elif isinstance(outcome, host.Outcome_Received):
            self._has_received = True
            future.set_result(WorkflowMessage(outcome.value.message, outcome.value.payload, operation.id))
        elif isinstance(outcome, host.Outcome_Failed):
            operation.fail(_errors.to_failure(outcome.value, operation.id))
        elif isinstance(outcome, host.Outcome_Elapsed):
            future.set_result(None)
        elif future.is_cancelling:
            future.confirm_cancel(outcome.value)
        else:
            future.set_exception(Cancelled(outcome.value))

    def _close(self) -> None:
        self._result = self._read_result()
        if not isinstance(self._result, BaseException):
            self._result = self._find_unhandled_failure() or self._result
        if isinstance(self._result, BaseException):
            self._root.close(has_failed=True)
        else:
            self._root.is_closed = True
            host.add_request(host.Request_End(self._result))

    def _read_result(self) -> host.Ending | BaseException:
        try:
            return to_ending(self._main.result())
        except BaseException as error:
            if failure := _find_failure(error):
                return failure
            # The host cancels scopes and never a task, so a `CancelledError` has leaked from the function's own code.
            return host.Ending_Cancelled() if _has_scope_cancellation(error) else error

    def _end(self) -> None:
        result = self._root.late_failure or self._result
        if not isinstance(result, BaseException):
            result = self._find_unhandled_failure() or result
        if isinstance(result, BaseException):
            # The result is only the first failure of a group that the function has raised.
            raised = self._main.exception() if self._main.done() and not self._main.cancelled() else None
            _errors.report_causes(raised if raised and result in leaves(raised) else result)
            _errors.raise_from_function(result, self._has_received)
        # Without a result, the host reports that the function is stuck.
        if result:
            host.add_request(host.Request_End(result))

    def _find_unhandled_failure(self) -> BaseException | None:
        return next(filter(None, map(_find_failure, self.loop.take_unhandled_errors())), None)


def _note_opening_in(scope: Scope) -> Scope | None:
    """Tells the host if the current block has opened something in another scope than its own. Returns that block."""
    block = _block.get()
    if block and block is not scope:
        block.note_body_opening()
    return block


def _request_cancel(operation_id: int) -> None:
    host.add_request(host.Request_Cancel(operation_id))


def _is_task_cancelled() -> bool:
    task = current_task()
    return task is not None and task.is_cancelled


def _find_failure(error: BaseException | None) -> BaseException | None:
    """The error, or the first in its group, that is not a cancellation."""
    errors = leaves(error) if error else ()
    return next((it for it in errors if not isinstance(it, Cancelled | asyncio.CancelledError)), None)


def _has_scope_cancellation(error: BaseException) -> bool:
    return any(isinstance(it, Cancelled) and not isinstance(it, asyncio.CancelledError) for it in leaves(error))
