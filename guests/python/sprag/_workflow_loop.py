"""Runs a workflow's function: its event loop, its operations, and the protocol with the host. Start at `Execution.run`.

Everything that the function can observe must follow from the order of the host's instructions alone.
"""

import asyncio
import contextvars
import inspect
import itertools
import operator
import os
import random
import sys
import traceback
import uuid
from collections.abc import Callable, Coroutine, Generator, Iterable, Iterator
from contextlib import contextmanager
from typing import Any, NoReturn

from wit_world.imports import types
from wit_world.imports import workflow as host

from . import Failure, Success, _asyncio, _causes, _json, _text, _unawaited, failed, log, transient
from . import _arguments as _check
from . import _workflow_errors as _errors
from ._net.traffic import Traffic
from ._workflow_attention import AttentionGraph, Level
from ._workflow_cancellation import Cancellation
from ._workflow_errors import Cancelled, WorkflowMessage, leaves
from ._workflow_inputs import StepCode

# The host drops an instance that draws 32 bytes at once, and then replays the whole journal after every step.
_SEED_BYTES = 24
# In one call of the host, whose size is limited. Further steps go without a description.
_MAX_CLOSURES_LENGTH = 256 << 10
# `uuid1`, `uuid6` and `uuid7` continue from their last values.
_UUID_STATE = [name for name in vars(uuid) if name.startswith("_last_") or name == "_node"]
_NESTED_OPERATION = (
    "a step cannot use `w` or await its operations. Return a value from the step, and use `w` in the workflow function"
)

#: The generators that the function and its steps share. `sprag build` adds those that top-level code left unseeded.
generators: list[random.Random] = [random._inst]  # type: ignore[attr-defined]

#: Calls a step. `sprag build` replaces it, to keep steps from changing the hashes of the function's objects.
run_step: Callable[[Callable[[], object]], object] = operator.call


def hash_checksum() -> bytes | None:
    """`sprag build` replaces this with a checksum of the hashes that determine the order of sets of objects."""
    return None


#: Freeing a suspended function would run its `finally` blocks, so an execution stays here until the host restores the
#: instance's memory. The test host removes and closes it instead.
executions: list["Execution"] = []


class Restart:
    """The result of `Workflow.restart`, for the function to return."""

    def __init__(self, document: host.Document | None) -> None:
        self._document = document


def to_document(name: str, value: object) -> host.Document | None:
    return None if value is None else host.Document("application/json", _check.to_compact_json(name, value))


def from_document(document: host.Document | None) -> Any:
    if document is None or not document.body:
        return None
    media_type = (document.content_type or "").partition(";")[0].strip().lower()
    if media_type and not media_type.endswith(("/json", "+json")):
        return document.body
    return _json.loads(_text.decode(document.body))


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


class _Future(asyncio.Future[Any]):
    """`asyncio.wait` and `TaskGroup` iterate over sets. The default hash is an address, which differs in a replay."""

    def __init__(self, loop: "WorkflowLoop") -> None:
        self._number = next(loop.numbers)
        super().__init__(loop=loop)

    def __hash__(self) -> int:
        return self._number


class _Task(asyncio.Task[Any]):
    """Has a repeatable hash, like `_Future`."""

    def __init__(self, coroutine: Coroutine[Any, Any, Any], loop: "WorkflowLoop", **options: Any) -> None:
        self._number = next(loop.numbers)
        # The default name also counts the tasks of steps.
        if options.get("name") is None:
            options["name"] = f"Task-{self._number}"
        super().__init__(coroutine, loop=loop, **options)

    def __hash__(self) -> int:
        return self._number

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


def _ordered_set(items: Iterable[Any] = ()) -> set[Any]:
    """`asyncio.as_completed` puts coroutines into a set before it starts them, so start them first, in their order."""
    # A test process can load several copies of the SDK, each with its own loop class.
    if hasattr(asyncio._get_running_loop(), "run_until_idle"):
        return {asyncio.ensure_future(item) for item in items}
    return set(items)


vars(asyncio.tasks)["set"] = _ordered_set
# `asyncio.gather` creates this future without asking the loop.
vars(asyncio.tasks)["_GatheringFuture"].__hash__ = lambda future: hash(future._children[0])
_track_callbacks(vars(asyncio.tasks)["_GatheringFuture"])
_track_callbacks(_Future)
_track_callbacks(_Task)


class Operation(_Future):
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

    def close(self) -> None:
        """Like `cancel`. `asyncio.TaskGroup` calls this on an argument that it refuses."""
        self.cancel()

    def __await__(self) -> Generator[Any, None, Any]:
        self._execution.check_outside_step()
        return super().__await__()


class WorkflowLoop(_asyncio.Loop):
    """An event loop without timers or connections. Each step gets an ordinary loop of its own."""

    _ready: Any

    def __init__(self) -> None:
        super().__init__()
        self.numbers = itertools.count()
        self.attention = AttentionGraph()
        self.cancellation: Cancellation | None = None
        #: Fails the function even if it is caught. In a race, a refused timer would look like one that has elapsed.
        self.refusal: Exception | None = None
        #: Unfinished tasks. Without a reference, the garbage collector would end one at an arbitrary moment.
        self.tasks: dict[asyncio.Task[Any], None] = {}
        self._starts: list[asyncio.Handle] = []
        self._goal: asyncio.Future[Any] | None = None

    def run_until_idle(self, goal: asyncio.Future[Any] | None = None) -> None:
        """Runs callbacks until none is left or `goal` is done."""
        self._goal = goal
        self.run_forever()

    def _run_once(self) -> None:
        while self._goal is None or not self._goal.done():
            # New tasks go first, so that nested joins open their operations in the order in which they are written.
            self._ready.extendleft(reversed(self._starts))
            self._starts.clear()
            if not self._ready:
                break
            handle = self._ready.popleft()
            if not handle.cancelled():
                handle._run()
        self.stop()

    def create_future(self) -> asyncio.Future[Any]:
        return _Future(self)

    def create_task(self, coro: Any, **options: Any) -> asyncio.Task[Any]:
        """Also accepts an operation, for `TaskGroup.create_task`."""
        if isinstance(coro, Operation):
            task = self.create_task(_await(coro), **options)
            # A task that is cancelled before it starts never awaits the operation.
            task.add_done_callback(lambda _: coro.cancel())
            return task
        task = _Task(coro, self, **options)
        if not options.get("eager_start"):
            self._starts.append(self._ready.pop())
        self.tasks[task] = None
        task.add_done_callback(self.tasks.pop)
        return task

    def time(self) -> float:
        return 0.0

    def call_at(self, when: float, callback: Any, *args: Any, context: Any = None) -> Any:  # type: ignore[override]
        if when > 0:
            self.refusal = RuntimeError(
                "a workflow function cannot wait with asyncio.sleep, asyncio.timeout or the timeout of asyncio.wait or "
                "wait_for. Use w.sleep or the timeout of w.receive or w.step, or move this code into w.step"
            )
            raise self.refusal
        return self.call_soon(callback, *args, context=context)

    def _refuse_network(self, *_: object, **__: object) -> NoReturn:
        self.refusal = failed("needs-step", "a workflow function cannot use the network; move this code into w.step")
        raise self.refusal

    getaddrinfo = sock_connect = create_connection = _refuse_network  # type: ignore[assignment]

    def default_exception_handler(self, context: dict[str, Any]) -> None:
        # A cancellation is raised at every open wait, and the function needs to see only one of them.
        if not isinstance(context.get("exception"), Cancelled):
            super().default_exception_handler(context)


class Execution:
    """One call of a workflow's function, from its start until the host says `stop`."""

    def __init__(self) -> None:
        self.loop = WorkflowLoop()
        self._ids = itertools.count()
        self._commands: list[host.Command] = []
        self._notes: list[host.Note] = []
        self._closures_length = 0
        self._operations: dict[int, Operation] = {}
        self._steps: dict[int, tuple[StepCode, contextvars.Context]] = {}
        self._first_checksums: dict[object, bytes | None] = {}
        self._has_received = False
        self.is_in_step = False
        self._nested_use: Failure | None = None

    def run(self, function: Callable[[], Any]) -> types.Success:
        """Follows the host's instructions. Raises the function's error if it fails."""
        executions.append(self)
        self._main = self.loop.create_task(_call_function(function))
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
        self, step: host.Step, code: StepCode, limits: host.StepLimits | None, closure: str | None
    ) -> Operation:
        future = self.open(host.Operation_Step(step))
        self._steps[future._id] = (code, contextvars.copy_context())
        if limits:
            self._notes.append(host.Note_Limits((future._id, limits)))
        if closure and self._closures_length < _MAX_CLOSURES_LENGTH:
            self._closures_length += len(closure)
            self._notes.append(host.Note_Key((future._id, closure)))
        if digest := code.digest or self._implicit_arguments(step.name, step.cancellable):
            self._notes.append(host.Note_Arguments((future._id, digest)))
        return future

    def open_call(self, call: host.Call) -> Operation:
        future = self.open(host.Operation_Call(call))
        if digest := self._implicit_arguments((call.entity, call.event_type), call.cancellable):
            self._notes.append(host.Note_Arguments((future._id, digest)))
        return future

    def _implicit_arguments(self, name: object, is_cancellable: bool) -> bytes | None:
        """Keeps an operation without arguments from fitting a replay whose sets have another order."""
        checksum = hash_checksum()
        # The host recognises a repeated compensation by its name and arguments.
        return checksum if is_cancellable else self._first_checksums.setdefault(name, checksum)

    def open_receive(self, receive: host.Receive, key: str | None) -> Operation:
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

    def check_outside_step(self) -> None:
        if self.is_in_step:
            self._nested_use = failed("nested-operation", _NESTED_OPERATION)
            raise self._nested_use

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
        self._closures_length = 0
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
            if is_new and not task.cancelling() and coroutine.cr_code is not _await.__code__:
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
            _errors.describe(error)
            # The host would reject a valid signal for a dead letter that names none.
            if self._has_received and isinstance(error, Failure) and _errors.is_from_start_message(error):
                raise failed(error.kind or "bad-body", str(error)) from error
            raise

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
        self.is_in_step = True
        self._nested_use = None
        try:
            with _separate_generators(), Traffic():
                value = run_step(lambda: context.copy().run(self._call_step, code, step_try.key))
            # The step's own code may have caught this error.
            if self._nested_use:
                raise self._nested_use
            return host.StepResult_Returned(_to_result(value))
        except KeyboardInterrupt:
            raise
        except BaseException as error:
            failure = self._nested_use or _to_step_failure(error)
            if not isinstance(failure.failure, types.Failure_Transient):
                _errors.describe(failure)
            return host.StepResult_Failed(failure.failure)
        finally:
            self.is_in_step = False

    def _call_step(self, code: StepCode, key: str) -> object:
        value = code.call(key)
        if inspect.isawaitable(value):
            value = _unawaited.run(_await(value))
        if isinstance(value, Exception):
            raise value
        return value


async def _await(value: Any) -> Any:
    while inspect.isawaitable(value):
        value = await value
    return value


async def _call_function(function: Callable[[], Any]) -> Any:
    value = await _await(function())
    if isinstance(value, Exception):
        raise value
    return value


@contextmanager
def _separate_generators() -> Iterator[None]:
    """A replay runs no step, so a step must not advance the function's generators."""
    states = [random.Random.getstate(generator) for generator in generators]
    for generator in generators:
        random.Random.seed(generator, int.from_bytes(os.urandom(_SEED_BYTES)))
    uuid_state = {name: vars(uuid)[name] for name in _UUID_STATE}
    try:
        yield
    finally:
        vars(uuid).update(uuid_state)
        for generator, state in zip(generators, states, strict=True):
            random.Random.setstate(generator, state)


def _to_result(value: object) -> host.Document | None:
    if isinstance(value, Success | Restart):
        text = "a workflow cannot return handoff(...), and a step cannot return it, discard(...) or w.restart(...)"
        raise failed("bad-result", text)
    try:
        return to_document("the result", value)
    except (TypeError, ValueError, RecursionError) as error:
        raise failed("bad-result", str(error)) from error


def _to_ending(main: asyncio.Task[Any]) -> host.Ending:
    if error := main.exception():
        others = [leaf for leaf in leaves(error) if not isinstance(leaf, Cancelled)]
        if not others:
            return host.Ending_Cancelled()
        raise others[0]
    value = main.result()
    if isinstance(value, Restart):
        return host.Ending_Restarted(value._document)
    if isinstance(value, Success) and isinstance(value.success, types.Success_Discard):
        return host.Ending_Discarded(value.success.value)
    return host.Ending_Returned(_to_result(value))


def _to_step_failure(error: BaseException) -> Failure:
    """Looks into exception groups, so that a failure keeps its meaning inside a `TaskGroup`."""
    errors = list(leaves(error))
    for leaf in errors:
        if isinstance(leaf, Failure):
            return leaf
    log.error("".join(traceback.format_exception(error)))
    return transient(_causes.describe(errors[0]))
