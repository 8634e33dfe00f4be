"""Makes sure that a workflow's function sees its cancellation, and can finish its compensation.

The host raises a cancellation once, at operations. asyncio can lose it on its way up: `wait` returns a failed future
without raising, a queue does not pass on its producer's error, and a task group cancels the tasks that compensate.
"""

import asyncio
import dis
from collections.abc import Collection, Iterable
from functools import cache
from types import CodeType
from typing import Any

from .._workflow_errors import Cancelled, leaves
from .attention import AttentionGraph, Level, dependents, enclosing_waits


class Cancellation:
    """Exists from the first `cancelled` outcome on. A *wait* here is an open sleep or receive."""

    def __init__(self, reason: str, graph: AttentionGraph, operations: Iterable[Any], tasks: Iterable[Any]) -> None:
        self._reason = reason
        self._graph = graph
        #: The futures that have got the cancellation, or are about to.
        self._affected = set(dependents(it for it in operations if it._is_wait and graph.level(it) >= Level.BACKGROUND))
        #: The chains of futures from each awaited operation that has got it to the function.
        self._paths: list[list[Any]] = []
        self._background_paths: list[list[Any]] = []
        #: The tasks of aborted groups that have yet to get it.
        self._aborted: list[Any] = []
        #: The tasks that were waiting for a lock or a semaphore, and have yet to get it.
        self._queued = set(filter(_is_acquiring, tasks))
        self._is_raised_again = False

    def record_delivery(self, operation: Any) -> None:
        futures = dependents([operation])
        self._affected.update(futures)
        self._queued.difference_update(futures)
        if self._graph.level(operation) == Level.AWAITED:
            self._paths += self._graph.paths_to_main(operation)
        else:
            self._background_paths.append(futures)

    def intercept_abort(self, task: object, group: Any) -> bool:
        """Returns whether the task gets `Cancelled` in place of its group's `asyncio.CancelledError`."""
        errors = [leaf for error in group._errors or () for leaf in leaves(error)]
        if not errors or not all(isinstance(error, Cancelled) for error in errors):
            return False
        if task in group._tasks:
            self._aborted.append(task)
            return True
        return task in self._affected

    def raise_in_aborted_tasks(self, operations: Collection[Any]) -> bool:
        """Returns whether it has woken a task. A sent call and a step that is not cancellable end first."""
        self._aborted = [task for task in self._aborted if not task.done() and task not in self._affected]
        if not self._aborted:
            return False
        aborted = set(self._aborted)
        busy = set(dependents(operations))
        blocked = [task for task in self._aborted if task not in busy]
        targets = [it for it in operations if not aborted.isdisjoint(dependents([it])) and _is_interruptible(it)]
        self._affected.update(blocked, dependents(targets))
        for task in blocked:
            task.cancel()
        self._raise_at([*targets, *(wait for it in targets for wait in _waits_inside(aborted, it))])
        return bool(blocked or targets)

    def raise_in_queued_tasks(self, operations: Collection[Any]) -> bool:
        """Cancels the operations that would have been open but for a lock. Returns whether there were any."""
        if not self._queued:
            return False
        opened = [it for it in operations if not it._is_reported and not asyncio.Future.done(it)]
        targets = [it for it in opened if self._is_queued(it) and _is_interruptible(it)]
        for operation in targets:
            self.record_delivery(operation)
        self._raise_at(targets)
        return bool(targets)

    def _is_queued(self, operation: Any) -> bool:
        return any(task in self._queued and not task.cancelling() for task in dependents([operation]))

    def is_ignored(self) -> bool:
        """Whether the function has continued, as after `asyncio.wait`, without reading the cancellation."""
        return not self._is_observed() and any(_is_bypassed(path) and not _is_retrieved(path) for path in self._paths)

    def raise_if_unobserved(self, operations: Collection[Any], tasks: Iterable[Any]) -> bool:
        """Raises it again if the function awaits another operation without having seen it. Returns whether it did."""
        if self._is_observed():
            return False
        targets = []
        if self._graph.is_stalled():
            targets = self._blocked_futures(list(tasks))
        elif not self._paths and any(map(_is_retrieved, self._background_paths)):
            # A background task has caught it, and may have notified the function in its own way.
            return False
        waits = [it for it in operations if it._is_wait and it not in self._affected and _is_interruptible(it)]
        effects = []
        if self.is_ignored():
            effects = [it for it in operations if not it._is_wait and not it._is_reported and _is_interruptible(it)]
        for operation in waits + effects:
            if self._graph.level(operation) == Level.AWAITED:
                targets += enclosing_waits(operation) or [operation]
        if targets:
            self._is_raised_again = True
            self._raise_at(effects + targets)
        return self._is_raised_again

    def _is_observed(self) -> bool:
        if self._is_raised_again:
            return True
        retrieved = list(filter(_is_retrieved, self._paths))
        # A race's loser can catch it, while the function takes the winner's unread cancellation for a result.
        return bool(retrieved) and (len(retrieved) == len(self._paths) or not all(map(_is_bypassed, retrieved)))

    def _raise_at(self, futures: list[Any]) -> None:
        self._queued.difference_update(dependents(futures))
        for future in futures:
            if not asyncio.Future.done(future):
                future.set_exception(Cancelled(self._reason))

    def _blocked_futures(self, tasks: list[Any]) -> list[Any]:
        """The futures of the queues, events and locks for which the function waits."""
        joining = {waiter for task in tasks for waiter in dependents([task])[1:]}
        return [task._fut_waiter for task in tasks if task not in joining and self._graph.main in dependents([task])]


def _waits_inside(tasks: set[Any], operation: Any) -> list[Any]:
    return [wait for wait in enclosing_waits(operation) if not tasks.isdisjoint(dependents([wait]))]


def _is_retrieved(path: list[Any]) -> bool:
    # asyncio keeps this flag set until some code has read the future's exception.
    return not any(getattr(future, "_log_traceback", False) for future in path)


def _is_bypassed(path: list[Any]) -> bool:
    """Whether a future has ended without the outcome of one that it was waiting for."""
    is_held_back = False
    for future in path:
        if isinstance(future, asyncio.Future):
            is_done = asyncio.Future.done(future)
            if is_done and is_held_back:
                return True
            is_held_back = is_held_back or not is_done or future.cancelled() or not _is_retrieved([future])
    return False


def _is_interruptible(operation: Any) -> bool:
    return operation._is_interruptible and not any(map(_is_cleaning_up, dependents([operation])))


def _is_acquiring(task: Any) -> bool:
    coroutine = task.get_coro()
    while code := getattr(coroutine, "cr_code", None):
        if code in (asyncio.Lock.acquire.__code__, asyncio.Semaphore.acquire.__code__):
            return True
        if code.co_qualname == "_AsyncGeneratorContextManager.__aenter__" and coroutine.cr_await:
            # The awaitable of `anext` does not expose its generator.
            coroutine = coroutine.cr_frame.f_locals["self"].gen.ag_await
        else:
            coroutine = coroutine.cr_await
    return False


def _is_cleaning_up(future: object) -> bool:
    """Whether this is a task that is suspended in a `finally` block or in a context manager's own code."""
    coroutine: Any = future.get_coro() if isinstance(future, asyncio.Task) else None
    while frame := getattr(coroutine, "cr_frame", None):
        coroutine = coroutine.cr_await
        # A task group's exit is a join of ordinary work.
        if getattr(coroutine, "__qualname__", None) == "TaskGroup.__aexit__":
            return False
        if _is_cleanup(frame.f_code, frame.f_lasti):
            return True
    return False


@cache
def _is_cleanup(code: CodeType, offset: int) -> bool:
    """CPython compiles such an `await` twice: for the normal exit, and in an exception handler."""
    position = list(code.co_positions())[offset // 2]
    copies = 0
    has_handler = False
    for instruction in dis.get_instructions(code):
        if instruction.opname == "YIELD_VALUE" and instruction.positions == position:
            if has_handler:
                return True
            copies += 1
        # Before Python 3.14, the condition of a `while` loop is also compiled twice.
        has_handler = has_handler or (copies > 0 and instruction.opname == "PUSH_EXC_INFO")
    return False
