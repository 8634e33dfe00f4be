"""Lets async tasks wait for each other's transactions, and ends a wait that may be a deadlock."""

import asyncio
import math
from collections.abc import Callable, Iterator
from contextvars import ContextVar
from typing import Any

#: The seconds for which waiters tolerate an event loop that only sleeps or spins. The holder may be polling for them.
_PATIENCE = 1.0
#: The most that a holder's own sleep counts, however long it is, and what an iteration without a delay counts.
_HOLDER_SLEEP = 0.05
_ITERATION = 0.0001

#: The transactions that a task does not wait for: its own, those in which it was created, and those it has overtaken.
_entered: ContextVar[frozenset["Holder"]] = ContextVar("transactions", default=frozenset())


def _current_task() -> asyncio.Task[Any] | None:
    return asyncio.current_task() if asyncio._get_running_loop() else None


def _awaited_by(future: Any) -> Iterator[Any]:
    """The future itself, and those without which it cannot continue, through `await` and `gather`."""
    if future is not None:
        yield future
        for inner in getattr(future, "_children", [getattr(future, "_fut_waiter", None)]):
            yield from _awaited_by(inner)


class Holder:
    """A transaction, as tasks see it."""

    #: The last task that used it.
    task: asyncio.Task[Any] | None = None

    @property
    def awaits_caller(self) -> bool:
        if task := _current_task():
            # Without a task, it belongs to the synchronous code that has started the event loop.
            return task in _awaited_by(self.task) if self.task else self in _entered.get()
        # A thread pool's function is no task, but has its own context.
        return self.task is None and self in _entered.get()


class Turns:
    def __init__(self, is_busy: Callable[[Any], bool]) -> None:
        #: The open transactions.
        self.holders: list[Any] = []
        self._is_busy = is_busy
        #: By task, in order of arrival. The future is false if the task is to overtake the holders.
        self._waiters: dict[Any, tuple[asyncio.Future[bool], frozenset[Holder]]] = {}
        self._patience = _PATIENCE

    def use(self, holder: Holder) -> None:
        holder.task = _current_task()
        self._enter([holder])

    def end(self, holder: Holder) -> None:
        self.holders.remove(holder)
        self._patience = _PATIENCE
        self._wake_next()

    async def take(self) -> None:
        """Waits for the transactions of other tasks, unless they may be waiting for this task."""
        task = _current_task()
        loop: Any = asyncio.get_running_loop()
        try:
            while blockers := self._find_blockers(_entered.get()):
                if not any(task in _awaited_by(it.task) and self._is_busy(it) for it in self.holders):
                    self._waiters[task] = (loop.create_future(), _entered.get())
                    loop.on_idle = self._break_deadlock
                    if await self._waiters[task][0]:
                        continue
                self._enter(blockers)
        finally:
            if self._waiters.pop(task, None):
                self._wake_next()

    def _enter(self, holders: list[Holder]) -> None:
        _entered.set(_entered.get().union(holders).intersection(self.holders))

    def _find_blockers(self, entered: frozenset[Holder]) -> list[Holder]:
        return [holder for holder in self.holders if holder not in entered and self._is_busy(holder)]

    def _wake_next(self) -> None:
        for waiter, entered in self._waiters.values():
            if not waiter.done() and not self._find_blockers(entered):
                waiter.set_result(True)
                return

    def _break_deadlock(self, timeout: float | None) -> bool:
        """Called when no HTTP request is pending. Returns whether it has let a waiter continue."""
        loop: Any = asyncio.get_running_loop()
        pending = (it for it, _ in self._waiters.values() if it.get_loop() is loop and not it.done())
        if (waiter := next(pending, None)) is None:
            return False
        if timeout == 0:
            cost = _ITERATION
        else:
            needed = [future for it in self.holders if self._is_busy(it) for future in _awaited_by(it.task)]
            waiter = next((self._waiters[it][0] for it in needed if it in self._waiters), waiter)
            cost = math.inf if timeout is None or waiter in needed else _rate_wait(loop, timeout, needed)
        if cost <= self._patience:
            self._patience -= cost
            return False
        waiter.set_result(False)
        return True


def _rate_wait(loop: Any, timeout: float, needed: list[Any]) -> float:
    """A timer that ends no sleep is probably a timeout, which a holder that awaits a waiter would run into."""
    sleeps = [it for it in loop._scheduled if getattr(it._callback, "__name__", "") == "_set_result_unless_cancelled"]
    if any(timer._args[0] in needed for timer in sleeps):
        return min(timeout, _HOLDER_SLEEP)
    return timeout if loop._scheduled[0] in sleeps else math.inf
