"""Runs a workflow's function: its event loop, its operations, and the protocol with the host. Start at `Execution.run`.

Everything that the function can observe must follow from the order of the host's instructions alone.
"""

import asyncio
import contextvars
import inspect
import itertools
import os
import random
import traceback
from collections.abc import Callable, Coroutine, Generator, Iterable, Iterator
from contextlib import contextmanager
from typing import Any, NoReturn

from wit_world.imports import types
from wit_world.imports import workflow as host

from . import Failure, Message, Success, _asyncio, _json, _text, failed, log, transient
from . import _arguments as _check
from ._net.traffic import Traffic

# The host drops an instance that draws 32 bytes at once, and then replays the whole journal after every step.
_SEED_BYTES = 24
_NESTED_OPERATION = (
    "a step cannot use `w` or await its operations. Return a value from the step, and use `w` in the workflow function"
)

#: The generators that the function and its steps share. `sprag build` adds those that top-level code left unseeded.
generators: list[random.Random] = [random._inst]  # type: ignore[attr-defined]

#: Freeing a suspended function would run its `finally` blocks, so an execution stays here until the host restores the
#: instance's memory. The test host removes and closes it instead.
executions: list["Execution"] = []


class Cancelled(Exception):
    """The workflow was cancelled while it waited for this operation. Catch it to run compensating steps.

    It is unrelated to `asyncio.CancelledError`."""

    def __init__(self, reason: str) -> None:
        super().__init__(reason)
        self.reason = reason
        """The reason that the cancellation gave."""


class Restart:
    """The result of `Workflow.restart`, for the function to return."""

    def __init__(self, document: host.Document | None) -> None:
        self._document = document


def to_document(name: str, value: object) -> host.Document | None:
    return None if value is None else host.Document("application/json", _check.to_json(name, value))


def from_document(document: host.Document | None) -> Any:
    if document is None or not document.body:
        return None
    media_type = (document.content_type or "").partition(";")[0].strip().lower()
    if media_type and not media_type.endswith(("/json", "+json")):
        return document.body
    return _json.loads(_text.decode(document.body))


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
        super().__init__(coroutine, loop=loop, **options)

    def __hash__(self) -> int:
        return self._number


def _ordered_set(items: Iterable[Any] = ()) -> set[Any]:
    """`asyncio.as_completed` puts coroutines into a set before it starts them, so start them first, in their order."""
    # A test process can load several copies of the SDK, each with its own loop class.
    if hasattr(asyncio._get_running_loop(), "run_until_idle"):
        return {asyncio.ensure_future(item) for item in items}
    return set(items)


vars(asyncio.tasks)["set"] = _ordered_set
# `asyncio.gather` creates this future without asking the loop.
vars(asyncio.tasks)["_GatheringFuture"].__hash__ = lambda future: hash(future._children[0])


class Operation(_Future):
    """A step, a sleep, a receive or a call. It is an `asyncio.Future` that is open from its creation."""

    def __init__(self, execution: "Execution", operation_id: int) -> None:
        super().__init__(execution.loop)
        self._execution = execution
        self._id = operation_id
        self._is_polled = False

    def done(self) -> bool:
        self._is_polled = True
        return super().done()

    def _is_observed(self) -> bool:
        """Whether anything waits for it, or has asked whether it is done."""
        return self._is_polled or bool(self._callbacks)

    def cancel(self, msg: Any = None) -> bool:
        """Abandons the operation: a step is not tried again, and a receive takes no signal. A callee continues."""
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
        #: Unfinished tasks. Without a reference, the garbage collector would end one at an arbitrary moment.
        self.tasks: dict[asyncio.Future[Any], None] = {}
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
            raise RuntimeError(
                "a workflow function cannot wait with asyncio.sleep, asyncio.timeout or the timeout of asyncio.wait or "
                "wait_for. Use w.sleep or the timeout of w.receive, or move this code into w.step"
            )
        return self.call_soon(callback, *args, context=context)

    def _refuse_network(self, *_: object, **__: object) -> NoReturn:
        raise failed("needs-step", "a workflow function cannot use the network; move this code into w.step")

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
        self._operations: dict[int, Operation] = {}
        self._steps: dict[int, tuple[Callable[[str], Any], contextvars.Context]] = {}
        self._is_in_step = False
        self._nested_use: Failure | None = None

    def run(self, function: Callable[[], Any]) -> types.Success:
        """Follows the host's instructions. Raises the function's error if it fails."""
        executions.append(self)
        self._main = self.loop.create_task(_call_function(function))
        instruction = self._continue()
        while not isinstance(instruction, host.Instruction_Stop):
            if isinstance(instruction, host.Instruction_RunStep):
                instruction = host.end_step(self._try_step(instruction.value))
            else:
                self._resume(instruction.value)
                instruction = self._continue()
        return types.Success_Done()

    def open(self, operation: host.Operation, code: Callable[[str], Any] | None = None) -> Operation:
        operation_id = next(self._ids)
        self._commands.append(host.Command_Open(host.Opening(operation_id, operation)))
        if code is not None:
            self._steps[operation_id] = (code, contextvars.copy_context())
        future = Operation(self, operation_id)
        self._operations[operation_id] = future
        return future

    def abandon(self, operation_id: int) -> None:
        self.check_outside_step()
        del self._operations[operation_id]
        self._steps.pop(operation_id, None)
        self._commands.append(host.Command_Abandon(operation_id))

    def set_status(self, status: host.Document | None) -> None:
        self._commands.append(host.Command_SetStatus(status))

    def check_outside_step(self) -> None:
        if self._is_in_step:
            self._nested_use = failed("nested-operation", _NESTED_OPERATION)
            raise self._nested_use

    def _continue(self) -> host.Instruction:
        self.loop.run_until_idle(self._main)
        if self._main.done():
            self._commands.append(host.Command_End(_to_ending(self._main)))
        commands = self._commands
        self._commands = []
        return host.next(commands)

    def _resume(self, resumption: host.Resumption) -> None:
        self._steps.pop(resumption.id, None)
        operation = self._operations.pop(resumption.id, None)
        if operation is None:
            return
        outcome = resumption.outcome
        if isinstance(outcome, host.Outcome_Returned):
            try:
                operation.set_result(from_document(outcome.value))
            except ValueError as error:
                operation.set_exception(failed("bad-reply", f"the reply is not valid JSON: {error}"))
        elif isinstance(outcome, host.Outcome_Received):
            operation.set_result(Message(outcome.value.message, outcome.value.payload))
        elif isinstance(outcome, host.Outcome_Failed):
            # The host then leaves a failed callee to an operator, and delivers the failure again later.
            if not operation._is_observed():
                self._commands.append(host.Command_Abandon(resumption.id))
            operation.set_exception(failed(outcome.value.kind, outcome.value.text))
        elif isinstance(outcome, host.Outcome_Cancelled):
            operation.set_exception(Cancelled(outcome.value))
        else:
            operation.set_result(None)

    def _try_step(self, step_try: host.StepTry) -> host.StepResult:
        code, context = self._steps[step_try.id]
        self._is_in_step = True
        self._nested_use = None
        try:
            with _separate_generators(), Traffic():
                value = context.copy().run(self._call_step, code, step_try.key)
            result = host.StepResult_Returned(_to_result(value))
        except KeyboardInterrupt:
            raise
        except BaseException as error:
            result = host.StepResult_Failed(_to_step_failure(error).failure)
        finally:
            self._is_in_step = False
        # The step's own code may have caught the error.
        return result if self._nested_use is None else host.StepResult_Failed(self._nested_use.failure)

    def _call_step(self, code: Callable[[str], Any], key: str) -> object:
        value = code(key)
        if inspect.isawaitable(value):
            value = _asyncio.run(_await(value))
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
    try:
        yield
    finally:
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
        others = [leaf for leaf in _leaves(error) if not isinstance(leaf, Cancelled)]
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
    leaves = list(_leaves(error))
    for leaf in leaves:
        if isinstance(leaf, Failure):
            return leaf
    log.error("".join(traceback.format_exception(error)))
    return transient(f"{type(leaves[0]).__name__}: {leaves[0]}")


def _leaves(error: BaseException) -> Iterator[BaseException]:
    if isinstance(error, BaseExceptionGroup):
        for member in error.exceptions:
            yield from _leaves(member)
    else:
        yield error
