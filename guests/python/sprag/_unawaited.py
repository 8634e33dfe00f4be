"""Runs an `async def` handler or step, and then the work that it has started without awaiting it.

After the function has returned, the loop continues while a callback is ready, a timer is due or a task's request is in
flight. SQL needs no waiting, because a statement blocks. A timer is due if it had no delay when it was set, so the
machine's speed does not decide what runs, and a task that polls stops at its next sleep.

The later timers then fire without waiting, in a trial that refuses their effects and drops their logs and exceptions.
"""

import asyncio
import heapq
import time
from collections.abc import Callable, Coroutine
from typing import Any
from weakref import WeakKeyDictionary, ref

from wit_world.imports import context

from . import _places, log
from ._asyncio import Loop
from ._trial import Trial

#: How many of the timers that the trial itself starts are followed. A task that polls would never end.
_MAX_FURTHER_TIMERS = 100

_end_sleep = asyncio.futures._set_result_unless_cancelled  # type: ignore[attr-defined]
_GatheringFuture = asyncio.tasks._GatheringFuture  # type: ignore[attr-defined]
_initialize_gathering = _GatheringFuture.__init__


class _Timer(asyncio.TimerHandle):
    __slots__ = ("is_due", "task")

    is_due: bool
    #: The task whose deadline it is. Timeouts use `call_at`, while sleeps use `call_later`.
    task: ref[asyncio.Task[Any]] | None
    _callback: Any
    _scheduled: bool

    def is_timeout(self) -> bool:
        """Whether it can interrupt an unfinished task, as the timeout of a request does."""
        task = self.task() if self.task else None
        return task is not None and not task.done()

    def describe(self) -> str:
        callback = getattr(self._callback, "func", self._callback)
        if code := getattr(callback, "__code__", None):
            return _places.describe_line(code, code.co_firstlineno)
        return str(getattr(callback, "__qualname__", type(callback).__name__))


class _HandlerLoop(Loop):
    _ready: Any
    _scheduled: list[_Timer]
    _clock_resolution: float

    def __init__(self) -> None:
        super().__init__()
        #: The exceptions of tasks and callbacks that no code has retrieved.
        self.errors: list[BaseException] = []
        # In the order of creation. The references are weak, because a task reports its exception when it is freed.
        self._tasks: WeakKeyDictionary[asyncio.Task[Any], None] = WeakKeyDictionary()
        #: The other futures that hold the result of work, from `gather` and executors.
        self.results: WeakKeyDictionary[asyncio.Future[Any], None] = WeakKeyDictionary()
        self._drops_timers = False
        self._is_finishing = False
        self._is_trying = False
        #: The seconds by which the trial had moved the clocks forward when it ended.
        self._skipped = 0.0
        self._dropped_timers: list[_Timer] = []
        self._dropped_places: list[str] = []
        self.set_exception_handler(lambda _, details: self._note_error(details))

    def _note_error(self, details: dict[str, Any]) -> None:
        if "task" in details and not details["task"].done():
            # The garbage collector has found a task that nothing can wake.
            self._dropped_places.append(_places.describe_task(details["task"]))
        else:
            self.errors.append(details.get("exception") or RuntimeError(details["message"]))

    def time(self) -> float:
        return time.monotonic() + self._skipped

    def create_task(self, coro: Any, **options: Any) -> asyncio.Task[Any]:
        task = super().create_task(coro, **options)
        self._tasks[task] = None
        return task

    def run_in_executor(self, executor: Any, func: Any, *args: Any) -> asyncio.Future[Any]:  # type: ignore[override]
        future = super().run_in_executor(executor, func, *args)
        self.results[future] = None
        return future

    def call_later(self, delay: float, callback: Any, *args: Any, context: Any = None) -> Any:  # type: ignore[override]
        timer = self.call_at(self.time() + delay, callback, *args, context=context)
        timer.is_due = delay <= 0
        timer.task = None
        return timer

    def call_at(self, when: float, callback: Any, *args: Any, context: Any = None) -> Any:  # type: ignore[override]
        self._check_closed()  # type: ignore[attr-defined]
        timer = _Timer(when, callback, args, self, context)
        timer.is_due = when <= self.time() + self._clock_resolution
        task = asyncio.current_task(self)
        timer.task = ref(task) if task else None
        timer._scheduled = True
        heapq.heappush(self._scheduled, timer)
        return timer

    def select(self, timeout: float | None) -> None:
        # The host cannot name a place for this timeout, because no task is running.
        if timeout and not self.has_requests() and timeout * 1000 >= context.remaining():
            log.warn(f"the time limit ends while the handler waits at {self.describe_tasks()}")
        super().select(timeout)

    async def call(self, coroutine: Coroutine[Any, Any, Any]) -> Any:
        result = await coroutine
        self._drops_timers = True
        return result

    def finish(self, take_result: Callable[[], Any]) -> Any:
        """Runs the remaining work, tries the later timers, and warns of the tasks and timers that are left."""
        try:
            if self._ready or self._scheduled or self._tasks:
                self._run_remaining_work()
            self.errors += self._take_unread_errors()
            if self.errors:
                return None
            result = take_result()
            if self._try_later_timers():
                self._warn_of_dropped_work()
            return result
        finally:
            # The tasks are cancelled next, and their clean-up may sleep.
            self._drops_timers = False

    def _take_unread_errors(self) -> list[BaseException]:
        unread = [it.exception() for it in [*self._tasks, *self.results] if it._log_traceback]
        # A cancelled `gather` has this as its exception.
        return [error for error in unread if error and not isinstance(error, asyncio.CancelledError)]

    def _run_remaining_work(self) -> None:
        self._is_finishing = True
        try:
            self.run_forever()
        finally:
            self._is_finishing = False

    def _try_later_timers(self) -> bool:
        """Returns whether none of them has attempted an effect."""
        if not self._scheduled and not self._dropped_timers:
            return True
        self._is_trying = True
        self._drop_later_timers()
        # Timers that are due at the same time are equal, and the list keeps their ids from being used again.
        first_timers = self._list_later_timers()
        if not first_timers:
            return True
        first_ids = set(map(id, first_timers))
        timer = first_timers[0]
        further = 0
        trial = Trial(lambda: timer.describe())
        with trial.running():
            while not trial.has_refused:
                timers = [
                    it for it in self._list_later_timers() if further < _MAX_FURTHER_TIMERS or id(it) in first_ids
                ]
                if not timers:
                    break
                timer = min(timers)
                further += id(timer) not in first_ids
                self._fire_early(timer, trial)
            self._take_unread_errors()
            self.errors.clear()
        self._skipped = trial.skipped
        return not trial.has_refused

    def _list_later_timers(self) -> list[_Timer]:
        return [timer for timer in self._dropped_timers if not timer.cancelled()]

    def _fire_early(self, timer: _Timer, trial: Trial) -> None:
        self._dropped_timers = [it for it in self._dropped_timers if it is not timer]
        trial.skipped += max(0.0, timer.when() - self.time())
        self._ready.append(timer)
        self._run_remaining_work()

    def _run_once(self) -> None:
        if self._drops_timers:
            self._drop_later_timers()
        if self._is_finishing and not self._has_work():
            self.stop()
        else:
            super()._run_once()  # type: ignore[misc]

    def _drop_later_timers(self) -> None:
        kept = []
        for timer in self._scheduled:
            if timer.cancelled() or timer.is_due or (timer.is_timeout() and not self._is_trying):
                kept.append(timer)
            else:
                timer._scheduled = False
                self._dropped_timers.append(timer)
        heapq.heapify(kept)
        self._scheduled = kept

    def _has_work(self) -> bool:
        if self.has_requests() and asyncio.all_tasks(self):
            return True
        return bool(self._ready) or any(timer.is_due and not timer.cancelled() for timer in self._scheduled)

    def _warn_of_dropped_work(self) -> None:
        tasks = [task for task in self._tasks if not task.done() and not task.cancelling()]
        timers = self._list_later_timers()
        # A sleep is named with its task.
        callbacks = [timer.describe() for timer in timers if timer._callback is not _end_sleep]
        if places := [*self._dropped_places, *map(_places.describe_task, tasks), *callbacks]:
            cause = "these tasks or timers kept repeating" if timers else "nothing could wake these tasks"
            log.warn(
                f"the handler returned while {cause}, so they were cancelled: "
                f"{', '.join(dict.fromkeys(places))}. Await them or cancel them"
            )


def _start_gathering(future: asyncio.Future[Any], children: object, *, loop: object) -> None:
    """`gather` retrieves its tasks' exceptions, and does not create its own future through the loop."""
    _initialize_gathering(future, children, loop=loop)
    if isinstance(loop, _HandlerLoop):
        loop.results[future] = None
    elif note_gathering := getattr(loop, "note_gathering", None):
        note_gathering(future)


_GatheringFuture.__init__ = _start_gathering


def run(coroutine: Coroutine[Any, Any, Any], convert: Callable[[Any], Any] = lambda value: value) -> Any:
    """Raises the first exception of a task or a callback that no code has retrieved.

    `convert` gets the coroutine's value before the trial, which could change it."""
    loop = _HandlerLoop()
    asyncio.set_event_loop(loop)
    try:
        with asyncio.Runner(loop_factory=lambda: loop) as runner:
            value = runner.run(loop.call(coroutine))
            result = loop.finish(lambda: convert(value))
    finally:
        asyncio.set_event_loop(None)
    if loop.errors:
        raise loop.errors[0]
    return result
