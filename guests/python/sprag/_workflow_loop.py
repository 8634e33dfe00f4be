"""The event loop of a workflow's function, and the values that it exchanges with the host.

Everything that the function can observe must follow from the order of the host's outcomes alone.
"""

import asyncio
import inspect
import itertools
import random
from collections.abc import Callable, Coroutine, Iterable
from typing import Any, NoReturn

from wit_world.imports import types
from wit_world.imports import workflow as host

from . import Success, _asyncio, failed
from . import _arguments as _check

#: The generators that the function and its steps share. `sprag build` adds those that top-level code left unseeded.
generators: list[random.Random] = [random._inst]  # type: ignore[attr-defined]

#: Freeing a suspended function would run its `finally` blocks, so an execution stays here until the host restores the
#: instance's memory. The test host removes and closes it instead.
executions: list[Any] = []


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
    return _check.from_json(document.body)


def to_result(value: object) -> host.Document | None:
    if isinstance(value, Success | Restart):
        text = "a workflow cannot return handoff(...), and a step cannot return it, discard(...) or w.restart(...)"
        raise failed("bad-result", text)
    try:
        return to_document("the result", value)
    except (TypeError, ValueError, RecursionError) as error:
        raise failed("bad-result", str(error)) from error


def to_ending(value: object) -> host.Ending:
    if isinstance(value, Restart):
        return host.Ending_Restarted(value._document)
    if isinstance(value, Success) and isinstance(value.success, types.Success_Discard):
        return host.Ending_Discarded(value.success.value)
    return host.Ending_Returned(to_result(value))


class Future(asyncio.Future[Any]):
    """`asyncio.wait` and `TaskGroup` iterate over sets. The default hash is an address, which differs in a replay."""

    def __init__(self, loop: "WorkflowLoop") -> None:
        self._number = next(loop.numbers)
        super().__init__(loop=loop)

    def __hash__(self) -> int:
        return self._number


class Task(asyncio.Task[Any]):
    """Has a repeatable hash, like `Future`."""

    def __init__(self, coroutine: Coroutine[Any, Any, Any], loop: "WorkflowLoop", **options: Any) -> None:
        self._number = next(loop.numbers)
        # The default name also counts the tasks of steps.
        if options.get("name") is None:
            options["name"] = f"Task-{self._number}"
        super().__init__(coroutine, loop=loop, **options)

    def __hash__(self) -> int:
        return self._number


class Operation(Future):
    """A step, a sleep, a receive, a call or a wait. It is an `asyncio.Future` that is open from its creation."""

    def close(self) -> None:
        """Like `cancel`. `asyncio.TaskGroup` calls this on an argument that it refuses."""
        self.cancel()


def _ordered_set(items: Iterable[Any] = ()) -> set[Any]:
    """`asyncio.as_completed` puts coroutines into a set before it starts them, so start them first, in their order."""
    # A test process can load several copies of the SDK, each with its own loop class.
    if hasattr(asyncio._get_running_loop(), "run_until_idle"):
        return {asyncio.ensure_future(item) for item in items}
    return set(items)


vars(asyncio.tasks)["set"] = _ordered_set
# `asyncio.gather` creates this future without asking the loop.
vars(asyncio.tasks)["_GatheringFuture"].__hash__ = lambda future: hash(future._children[0])


class WorkflowLoop(_asyncio.Loop):
    """An event loop without timers or connections. Each step gets an ordinary loop of its own."""

    future_class: type[Future]
    task_class: type[Task]
    _ready: Any

    def __init__(self) -> None:
        super().__init__()
        self.numbers = itertools.count()
        #: Fails the function even if it is caught. In a race, a refused timer would look like one that has elapsed.
        self.refusal: Exception | None = None
        #: Unfinished tasks. Without a reference, the garbage collector would end one at an arbitrary moment.
        self.tasks: dict[asyncio.Task[Any], None] = {}
        self._starts: list[asyncio.Handle] = []

    def run_until_idle(self) -> None:
        """Runs callbacks until none is left."""
        self.run_forever()

    def _run_once(self) -> None:
        while True:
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
        return self.future_class(self)

    def create_task(self, coro: Any, **options: Any) -> asyncio.Task[Any]:
        """Also accepts an operation, for `TaskGroup.create_task`."""
        if isinstance(coro, Operation):
            task = self.create_task(await_value(coro), **options)
            # A task that is cancelled before it starts never awaits the operation.
            task.add_done_callback(lambda _: coro.cancel())
            return task
        task = self.task_class(coro, self, **options)
        if not options.get("eager_start"):
            self._starts.append(self._ready.pop())
        self.tasks[task] = None
        task.add_done_callback(self.tasks.pop)
        return task

    def time(self) -> float:
        return 0.0

    def call_at(self, when: float, callback: Any, *args: Any, context: Any = None) -> Any:  # type: ignore[override]
        if when > 0:
            self.refuse(
                RuntimeError(
                    "a workflow function cannot wait with asyncio.sleep, asyncio.timeout or the timeout of "
                    "asyncio.wait or wait_for. Use w.sleep, w.scope(timeout=...) or w.wait(awaitables, timeout=...), "
                    "or move this code into w.step"
                )
            )
        return self.call_soon(callback, *args, context=context)

    def refuse(self, error: Exception) -> NoReturn:
        self.refusal = error
        raise error

    def _refuse_network(self, *_: object, **__: object) -> NoReturn:
        self.refuse(failed("needs-step", "a workflow function cannot use the network; move this code into w.step"))

    getaddrinfo = sock_connect = create_connection = _refuse_network  # type: ignore[assignment]


async def await_value(value: Any) -> Any:
    while inspect.isawaitable(value):
        value = await value
    return value


async def call_function(function: Callable[[], Any]) -> Any:
    value = await await_value(function())
    if isinstance(value, Exception):
        raise value
    return value
