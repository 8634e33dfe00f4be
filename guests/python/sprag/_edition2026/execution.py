"""Runs a workflow's function in edition 2026: its operations, and the protocol with the host. Start at `handle`."""

import asyncio
import contextvars
import inspect
import itertools
import random
import sys
import uuid
from collections.abc import Callable, Generator, Iterator
from contextlib import contextmanager
from typing import Any, NoReturn

from wit_world.imports import types
from wit_world.imports import workflow as host

from .. import Failure, _workflow_loop, failed, log
from .. import _workflow_errors as _errors
from .._workflow_errors import Cancelled, WorkflowMessage, leaves
from .._workflow_inputs import StepCode
from .._workflow_loop import (
    Future,
    Task,
    WorkflowLoop,
    await_value,
    call_function,
    executions,
    from_document,
    generators,
    to_ending,
)
from .._workflow_steps import StepRunner
from .attention import AttentionGraph, Level
from .cancellation import Cancellation
from .step_code import CheckedStepCode

# `uuid1`, `uuid6` and `uuid7` continue from their last values.
_UUID_STATE = [name for name in vars(uuid) if name.startswith("_last_") or name == "_node"]


def _add_done_callback(future: Any, callback: Any, /, *, context: contextvars.Context | None = None) -> None:
    """Like `asyncio.Future.add_done_callback`."""
    asyncio.Future.add_done_callback(
        future, callback, context=contextvars.copy_context() if context is None else context
    )
    if graph := getattr(future.get_loop(), "attention", None):
        graph.invalidate(future)


def _remove_done_callback(future: Any, callback: Any, /) -> int:
    """`asyncio.wait` calls this on the losers of a race."""
    if graph := getattr(future.get_loop(), "attention", None):
        future._has_lost = True
        graph.invalidate(future)
    return asyncio.Future.remove_done_callback(future, callback)


def _track_callbacks(future_class: Any) -> None:
    future_class._has_lost = False
    future_class.add_done_callback = _add_done_callback
    future_class.remove_done_callback = _remove_done_callback


class _Future(Future):
    """Reports its callbacks to the attention graph."""


class _Task(Task):
    def cancel(self, msg: Any = None) -> bool:
        loop: Any = self.get_loop()
        if loop.cancellation:
            # asyncio would mark a finished task's `Cancelled` as read.
            if self.done():
                return False
            # A task group has no hook for its abort, so it is recognised as the caller.
            caller = sys._getframe(1)
            is_abort = caller.f_globals is vars(asyncio.taskgroups)
            if is_abort and loop.cancellation.intercept_abort(self, caller.f_locals["self"]):
                return False
        return super().cancel(msg)


_track_callbacks(vars(asyncio.tasks)["_GatheringFuture"])
_track_callbacks(_Future)
_track_callbacks(_Task)


class Operation(_Future, _workflow_loop.Operation):
    """A step, a sleep, a receive or a call. It is an `asyncio.Future` that is open from its creation."""

    def __init__(self, execution: "Execution", operation_id: int, operation: host.Operation) -> None:
        super().__init__(execution.loop)
        self._execution = execution
        self._id = operation_id
        self._is_polled = False
        self._is_reported = False
        self._is_wait = isinstance(operation, host.Operation_Sleep | host.Operation_Receive)
        self._is_call = isinstance(operation, host.Operation_Call)
        self._is_cancellable = self._is_wait or operation.value.cancellable
        error = sys.exception()
        self._is_compensation = error is not None and any(isinstance(it, Cancelled) for it in leaves(error))

    @property
    def _is_interruptible(self) -> bool:
        """Whether the SDK may raise a cancellation here that the host has raised elsewhere."""
        return self._is_cancellable and not self._is_compensation and not (self._is_call and self._is_reported)

    def done(self) -> bool:
        # The joins of asyncio also ask, but their callbacks show whether they still wait.
        if sys._getframe(1).f_globals is not vars(asyncio.tasks):
            self._is_polled = True
            self._execution.loop.attention.invalidate(self)
        return super().done()

    def set_exception(self, exception: Any, /) -> None:
        self._execution.withdraw(self)
        super().set_exception(exception)

    def _is_observed(self) -> bool:
        """Whether anything waits for it, or has asked whether it is done."""
        return self._is_polled or bool(self._callbacks)

    def cancel(self, msg: Any = None) -> bool:
        """Abandons the operation: a step is not tried again, and a receive takes no signal.

        A callee continues. So does a try that has begun, which can commit until the workflow ends."""
        if self.done():
            return False
        self._execution.abandon(self._id)
        return super().cancel(msg)

    def __await__(self) -> Generator[Any, None, Any]:
        self._execution.check_outside_step()
        return super().__await__()


class _Loop(WorkflowLoop):
    future_class = _Future
    task_class = _Task
    timer_remedy = "Use w.sleep or the timeout of w.receive or w.step, or move this code into w.step"

    def __init__(self) -> None:
        super().__init__()
        self.attention = AttentionGraph()
        self.cancellation: Cancellation | None = None

    def default_exception_handler(self, context: dict[str, Any]) -> None:
        # A cancellation is raised at every open wait, and the function needs to see only one of them.
        if not isinstance(context.get("exception"), Cancelled):
            super().default_exception_handler(context)


def handle(function: Callable[["Execution"], Any]) -> types.Success:
    execution = Execution()
    return execution.run(lambda: function(execution))


class Execution(StepRunner):
    """One call of a workflow's function, from its start until the host says `stop`."""

    def __init__(self) -> None:
        super().__init__()
        self.loop = _Loop()
        self._ids = itertools.count()
        self._commands: list[host.Command] = []
        self._notes: list[host.Note] = []
        self._operations: dict[int, Operation] = {}
        self._steps: dict[int, tuple[StepCode, contextvars.Context]] = {}
        self._first_checksums: dict[object, bytes | None] = {}
        self._has_received = False

    def run(self, function: Callable[[], Any]) -> types.Success:
        """Follows the host's instructions. Raises the function's error if it fails."""
        executions.append(self)
        self._main = self.loop.create_task(call_function(function))
        self.loop.attention.main = self._main
        instruction = self._continue()
        while not isinstance(instruction, host.Instruction_Stop):
            if isinstance(instruction, host.Instruction_RunStep):
                instruction = host.end_step(self._try_step(instruction.value))
            else:
                self._resume(instruction.value)
                instruction = self._continue()
        return types.Success_Done()

    def open(self, operation: host.Operation) -> Operation:
        operation_id = next(self._ids)
        self._commands.append(host.Command_Open(host.Opening(operation_id, operation)))
        future = Operation(self, operation_id, operation)
        self._operations[operation_id] = future
        self.loop.attention.add(future, operation_id)
        return future

    def open_step(
        self, step: host.Step, function: Callable[..., Any], arguments: tuple[Any, ...], limits: host.StepLimits | None
    ) -> Operation:
        code = CheckedStepCode(step.name, function, arguments)
        future = self.open(host.Operation_Step(step))
        self._steps[future._id] = (code, contextvars.copy_context())
        if limits:
            self._notes.append(host.Note_Limits((future._id, limits)))
        if digest := code.digest or self._implicit_arguments(step.name, step.cancellable):
            self._notes.append(host.Note_Arguments((future._id, digest)))
        return future

    def open_sleep(self, millis: int, cancellable: bool) -> Operation:
        if not cancellable:
            self._refuse("`cancellable` of w.sleep")
        return self.open(host.Operation_Sleep(millis))

    def open_call(self, call: host.Call) -> Operation:
        future = self.open(host.Operation_Call(call))
        if digest := self._implicit_arguments((call.entity, call.event_type), call.cancellable):
            self._notes.append(host.Note_Arguments((future._id, digest)))
        return future

    def open_wait(self, *_: object) -> NoReturn:
        self._refuse("w.wait")

    def create_scope(self, *_: object) -> NoReturn:
        self._refuse("w.scope")

    def _refuse(self, feature: str) -> NoReturn:
        text = f'{feature} needs edition 2027. Set edition = "2027" in [tool.sprag] of pyproject.toml'
        self.loop.refuse(RuntimeError(text))

    def _implicit_arguments(self, name: object, is_cancellable: bool) -> bytes | None:
        """Keeps an operation without arguments from fitting a replay whose sets have another order."""
        checksum = _workflow_loop.hash_checksum()
        # The host recognises a repeated compensation by its name and arguments.
        return checksum if is_cancellable else self._first_checksums.setdefault(name, checksum)

    def open_receive(self, receive: host.Receive, key: str | None, cancellable: bool) -> Operation:
        if not cancellable:
            self._refuse("`cancellable` of w.receive")
        future = self.open(host.Operation_Receive(receive))
        if key is not None:
            self._notes.append(host.Note_Key((future._id, key)))
        return future

    def abandon(self, operation_id: int) -> None:
        self.check_outside_step()
        if operation_id in self._operations:
            self._close(operation_id)
            self._commands.append(host.Command_Abandon(operation_id))

    def withdraw(self, operation: Operation) -> None:
        """Like `abandon`, but the host does not learn of a new call, which it would still send."""
        if operation._is_call and not operation._is_reported:
            self._close(operation._id)
            self._commands = [
                it for it in self._commands if not (isinstance(it, host.Command_Open) and it.value.id == operation._id)
            ]
        else:
            self.abandon(operation._id)

    def set_status(self, status: host.Document | None) -> None:
        self._commands.append(host.Command_SetStatus(status))

    def _close(self, operation_id: int) -> None:
        self.loop.attention.remove(self._operations.pop(operation_id))
        self._steps.pop(operation_id, None)

    def _continue(self) -> host.Instruction:
        self._run_function()
        if self._main.done():
            ending = self._end()
            if not isinstance(ending, host.Ending_Cancelled):
                self._warn_of_missing_awaits()
            self._abandon_losing_steps()
            self._commands.append(host.Command_End(ending))
        else:
            self._notes += self.loop.attention.take_notes()
        commands = self._commands
        notes = self._notes
        self._commands = []
        self._notes = []
        for command in commands:
            if isinstance(command, host.Command_Open) and command.value.id in self._operations:
                self._operations[command.value.id]._is_reported = True
        return host.report(commands, notes)

    def _warn_of_missing_awaits(self) -> None:
        """Names the steps and tasks that were created just before the end, except those of a finished race or join."""
        if self._steps:
            self.loop.attention.update()
        names = []
        for operation_id, (code, _) in self._steps.items():
            step = self._operations[operation_id]
            if not step._is_reported and self.loop.attention.level(step) != Level.LOST:
                names.append(f"step {code.name!r}")
        for task in self.loop.tasks:
            coroutine: Any = task.get_coro()
            is_new = inspect.iscoroutine(coroutine) and inspect.getcoroutinestate(coroutine) == inspect.CORO_CREATED
            if is_new and not task.cancelling() and coroutine.cr_code is not await_value.__code__:
                names.append(f"task {coroutine.__name__}()")
        if names:
            listed = ", ".join(dict.fromkeys(names))
            log.warn(f"the workflow returned without awaiting {listed}, which did not run; add the missing `await`")

    def _abandon_losing_steps(self) -> None:
        """The end would otherwise wait for their tries."""
        steps = [self._operations[operation_id] for operation_id in self._steps]
        if steps:
            self.loop.attention.update()
        for step in steps:
            if step._is_reported and step._is_cancellable and self.loop.attention.has_lost_race(step):
                self.abandon(step._id)

    def _run_function(self) -> None:
        loop = self.loop
        operations = self._operations.values()
        while True:
            loop.run_until_idle(self._main)
            if loop.refusal:
                raise loop.refusal
            if self._main.done():
                return
            loop.attention.update()
            if loop.cancellation is None:
                return
            if loop.cancellation.raise_in_aborted_tasks(operations):
                continue
            if loop.cancellation.raise_in_queued_tasks(operations):
                continue
            if not loop.cancellation.raise_if_unobserved(operations, loop.tasks):
                return

    def _end(self) -> host.Ending:
        cancellation = self.loop.cancellation
        try:
            if cancellation and self._main.exception() is None and cancellation.is_ignored():
                return host.Ending_Cancelled()
            return _to_ending(self._main)
        except Exception as error:
            _errors.raise_from_function(error, self._has_received)

    def _resume(self, resumption: host.Resumption) -> None:
        operation = self._operations.get(resumption.id)
        if operation is None:
            return
        outcome = resumption.outcome
        if isinstance(outcome, host.Outcome_Cancelled):
            loop = self.loop
            if loop.cancellation is None:
                loop.cancellation = Cancellation(outcome.value, loop.attention, self._operations.values(), loop.tasks)
            loop.cancellation.record_delivery(operation)
        self._close(resumption.id)
        if isinstance(outcome, host.Outcome_Returned):
            try:
                operation.set_result(from_document(outcome.value))
            except ValueError as error:
                operation.set_exception(failed("bad-reply", f"the reply is not valid JSON: {error}"))
        elif isinstance(outcome, host.Outcome_Received):
            self._has_received = True
            operation.set_result(WorkflowMessage(outcome.value.message, outcome.value.payload, resumption.id))
        elif isinstance(outcome, host.Outcome_Failed):
            # The host then leaves a failed callee to an operator, and delivers the failure again later.
            if not operation._is_observed():
                self._commands.append(host.Command_Abandon(resumption.id))
            operation.set_exception(_errors.to_failure(outcome.value))
        elif isinstance(outcome, host.Outcome_Cancelled):
            operation.set_exception(Cancelled(outcome.value))
        else:
            operation.set_result(None)

    def _try_step(self, step_try: host.StepTry) -> host.StepResult:
        code, context = self._steps[step_try.id]
        try:
            with _separate_generators():
                result = self.try_step(code, context, step_try.key, _workflow_loop.run_step)
        except Failure as failure:
            return host.StepResult_Failed(failure.failure)
        return host.StepResult_Returned(result)


@contextmanager
def _separate_generators() -> Iterator[None]:
    """A replay runs no step, so a step must not advance the function's generators."""
    states = [random.Random.getstate(generator) for generator in generators]
    uuid_state = {name: vars(uuid)[name] for name in _UUID_STATE}
    try:
        yield
    finally:
        vars(uuid).update(uuid_state)
        for generator, state in zip(generators, states, strict=True):
            random.Random.setstate(generator, state)


def _to_ending(main: asyncio.Task[Any]) -> host.Ending:
    if error := main.exception():
        others = [leaf for leaf in leaves(error) if not isinstance(leaf, Cancelled)]
        if not others:
            return host.Ending_Cancelled()
        raise others[0]
    return to_ending(main.result())
