"""The tasks of a workflow's function, whose cancellation stays in force.

asyncio delivers a cancellation once, to the future that the task awaits. An operation can still end with a result, so
the `CancelledError` may have to wait for the task's next `await`.
"""

import asyncio
import sys
from collections.abc import Coroutine
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Any

from ._workflow_errors import Cancelled
from ._workflow_loop import Future, Operation, Task, WorkflowLoop

_RACE = (
    "a workflow function cannot use asyncio.wait with FIRST_COMPLETED. To wait for one of several signals or a time, "
    "use w.receive(types, timeout=...). To stop work at a deadline, use w.scope(timeout=...). To take the first of "
    "several results, use w.wait(awaitables, timeout=...)"
)

#: The shielded blocks that the running code is in, also through the creation of a task or a callback.
_shields: ContextVar[tuple[object, ...]] = ContextVar("shields", default=())


class TaskCancelled(Cancelled, asyncio.CancelledError):
    """Ends an operation after its `cancel()`.

    A `TaskGroup` cancels its other tasks at the first `Cancelled`, so `except Cancelled` must catch this one too."""


@dataclass
class _Requests:
    """The calls of a task's `cancel` from one shielded block, or from outside all of them."""

    shield: object = None
    count: int = 0
    message: Any = None
    #: Whether the task has yet to get a `CancelledError`.
    is_due: bool = False
    #: The future that has been asked to raise it.
    waiter: asyncio.Future[Any] | None = None


class ScopedTask(Task):
    _fut_waiter: asyncio.Future[Any] | None
    _must_cancel: bool

    def __init__(self, coroutine: Coroutine[Any, Any, Any], loop: "ScopedLoop", **options: Any) -> None:
        self._interrupted = loop.interrupted
        #: Outermost first. Only the last one is in force.
        self._requests = [_Requests()]
        super().__init__(coroutine, loop, **options)
        self.add_done_callback(loop.note_failure)

    @property
    def is_cancelled(self) -> bool:
        return self._requests[-1].count > 0

    def cancel(self, msg: Any = None) -> bool:
        if self.done():
            return False
        requests = self._requests_of_caller()
        requests.count += 1
        requests.message = msg
        requests.is_due = True
        requests.waiter = None
        if requests is self._requests[-1]:
            self._interrupt()
        return True

    def cancelling(self) -> int:
        return self._requests_of_caller().count

    def uncancel(self) -> int:
        requests = self._requests_of_caller()
        requests.count = max(requests.count - 1, 0)
        if requests.count == 0:
            requests.is_due = False
            while requests is self._requests[-1] and super().cancelling():
                super().uncancel()
        return requests.count

    def enter_shield(self, shield: object) -> None:
        """Postpones the cancellations from outside the block. One of a `TaskGroup` inside it still applies."""
        self._requests.append(_Requests(shield))
        _shields.set((*_shields.get(), shield))

    def leave_shield(self, shield: object) -> None:
        _shields.set(tuple(it for it in _shields.get() if it is not shield))
        inner = next(it for it in self._requests if it.shield is shield)
        self._requests = [it for it in self._requests if it is not inner]
        outer = self._requests[-1]
        outer.count += inner.count
        if inner.is_due:
            outer.is_due = True
            outer.waiter = inner.waiter
        if outer.is_due:
            self._interrupted[self] = None

    def begin_waiting(self, operation: Operation) -> None:
        """If the task has cancelled itself, asyncio passes that on to the operation, which may still give a result."""
        if self._must_cancel:
            self._watch(operation)

    def repeat_cancellation(self) -> bool:
        """Interrupts the task again if the future that it awaited has ended without a `CancelledError`."""
        requests = self._requests[-1]
        waiter = requests.waiter
        if waiter and not waiter.done():
            return False
        del self._interrupted[self]
        if waiter and (waiter.cancelled() or isinstance(waiter._exception, asyncio.CancelledError)):
            requests.is_due = False
        if self.done() or not requests.is_due:
            return False
        self._interrupt()
        return True

    def _interrupt(self) -> None:
        requests = self._requests[-1]
        waiter = self._fut_waiter
        super().cancel(requests.message)
        if self._must_cancel and not isinstance(waiter, Operation):
            requests.is_due = False
        else:
            self._watch(waiter)

    def _watch(self, waiter: asyncio.Future[Any] | None) -> None:
        self._requests[-1].is_due = True
        self._requests[-1].waiter = waiter
        self._interrupted[self] = None

    def _requests_of_caller(self) -> _Requests:
        shields = _shields.get()
        return next(it for it in reversed(self._requests) if it.shield is None or it.shield in shields)


class ScopedFuture(Future):
    def set_exception(self, exception: Any, /) -> None:
        super().set_exception(exception)
        loop: Any = self.get_loop()
        loop.note_failure(self)


class ScopedLoop(WorkflowLoop):
    future_class = ScopedFuture
    task_class = ScopedTask

    def __init__(self) -> None:
        super().__init__()
        #: The tasks whose `CancelledError` is due.
        self.interrupted: dict[ScopedTask, None] = {}
        self._failed: list[asyncio.Future[Any]] = []

    def run_callbacks(self) -> None:
        """Runs until no task can continue. Raises a refusal."""
        while True:
            self.run_until_idle()
            if self.refusal:
                raise self.refusal
            if not any([task.repeat_cancellation() for task in list(self.interrupted)]):
                return

    def note_gathering(self, future: asyncio.Future[Any]) -> None:
        future.add_done_callback(self.note_failure)

    def note_failure(self, future: asyncio.Future[Any]) -> None:
        """Keeps a future with an exception, so that its report does not depend on the garbage collector."""
        if future._log_traceback:
            self._failed.append(future)

    def take_unhandled_errors(self) -> list[BaseException]:
        """The exceptions that no code has retrieved, oldest first."""
        errors = [future.exception() for future in self._failed if future._log_traceback]
        self._failed.clear()
        return [error for error in errors if error]

    def default_exception_handler(self, context: dict[str, Any]) -> None:
        """Treats the exception of a callback like that of a task."""
        if "handle" in context and "exception" in context:
            self.create_future().set_exception(context["exception"])
        else:
            super().default_exception_handler(context)

    def refuse_race(self) -> None:
        self.refuse(RuntimeError(_RACE))


def current_task() -> ScopedTask | None:
    """None in a callback."""
    task = asyncio.current_task() if asyncio._get_running_loop() else None
    return task if isinstance(task, ScopedTask) else None


_wait = vars(asyncio.tasks)["_wait"]


def _wait_without_race(futures: Any, timeout: Any, return_when: str, loop: Any) -> Any:
    # A test process can load several copies of the SDK, each with its own loop class.
    if return_when == asyncio.FIRST_COMPLETED and hasattr(loop, "refuse_race"):
        loop.refuse_race()
    return _wait(futures, timeout, return_when, loop)


# Replacing `asyncio.wait` would miss the modules that have imported it by name.
vars(asyncio.tasks)["_wait"] = _wait_without_race

if sys.version_info < (3, 13):
    # For unit tests. These task groups take a subclass of `CancelledError` for a failure, and omit `uncancel` if a task
    # fails after their block has ended.
    _original_exit = asyncio.TaskGroup.__aexit__

    async def _exit_in_workflow(group: Any, kind: Any, error: Any, trace: Any) -> None:
        parent = group._parent_task
        was_requested = group._parent_cancel_requested
        try:
            await _original_exit(
                group, asyncio.CancelledError if isinstance(error, TaskCancelled) else kind, error, trace
            )
        finally:
            if group._parent_cancel_requested and not was_requested:
                parent.uncancel()

    def _exit_group(group: Any, *exception: Any) -> Any:
        return (_exit_in_workflow if current_task() else _original_exit)(group, *exception)

    asyncio.TaskGroup.__aexit__ = _exit_group  # type: ignore[method-assign,assignment]
