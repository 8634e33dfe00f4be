"""The runs that a worker holds, each from its `run` frame until it has ended and the host has its result."""

import asyncio
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import partial

from ._delivery import Delivery
from ._effects import Effects
from ._erasure import ERASURE_TYPE
from ._event import Event, read_event
from ._executor import Executor
from ._failures import report_refused
from ._handlers import Handler, find_handler
from ._job import Cancellation, Job
from ._limits import Limits
from ._log import log
from ._results import Result, wait
from ._tables import Purger


@dataclass
class _Running:
    job: Job
    deadline: float
    timer: asyncio.TimerHandle


class Runs:
    """Belongs to the lease's event loop. Other threads may call only `is_overdue` and `_find_problem`."""

    def __init__(self, handlers: Mapping[str, Handler], purger: Purger, executor: Executor, concurrency: int) -> None:
        self.concurrency = concurrency
        """Zero from the start of a stop."""
        self.results: dict[str, Result] = {}
        self.on_result: Callable[[str, Result], None] | None = None
        self.limits: Limits | None = None
        """From the latest `welcome`."""
        self._handlers = dict(handlers)
        self._purger = purger
        self._executor = executor
        self._running: dict[str, _Running] = {}

    @property
    def types(self) -> list[str]:
        return [type for type in self._handlers if type != ERASURE_TYPE]

    @property
    def ids(self) -> list[str]:
        return [*self._running, *self.results]

    @property
    def is_busy(self) -> bool:
        return bool(self._running)

    @property
    def has_lost_its_loop(self) -> bool:
        return self._executor.loop.is_closed()

    def is_overdue(self, seconds: float) -> bool:
        return any(running.deadline + seconds <= time.monotonic() for running in self._running.copy().values())

    def start(self, run: str, types: list[str], seconds: float, event: str, keep_since: int | None) -> None:
        if run in self._running or run in self.results:
            return
        handler, type = find_handler(self._handlers, types)
        if not self.concurrency:
            self._keep(run, wait("the worker is stopping"))
        elif len(self._running) >= self.concurrency:
            self._keep(run, wait("the worker has no free slot"))
        elif handler is None:
            self._keep(run, wait(f"the worker has no handler for {type}"))
        else:
            self._start_job(run, handler, type, seconds, event, keep_since)

    def release(self, run: str) -> None:
        if running := self._running.get(run):
            running.job.cancel(Cancellation.DONE)
        self.results.pop(run, None)

    def cancel_all(self) -> None:
        for running in self._running.values():
            running.job.cancel(Cancellation.STOP)

    def close(self) -> None:
        self._executor.close()

    def _start_job(
        self, run: str, handler: Handler, type: str, seconds: float, event: str, keep_since: int | None
    ) -> None:
        loop, deadline = asyncio.get_running_loop(), time.monotonic() + seconds
        try:
            fields = read_event(event) | {"type": type}
        except ValueError as error:
            return self._keep(run, report_refused(error))
        delivery = Delivery(fields, self._purger, keep_since, partial(self._find_problem, run))

        def on_end(result: Result) -> None:
            loop.call_soon_threadsafe(self._end, run, result)

        job = Job(handler, delivery, self._executor, on_end)
        try:
            job.start(len(self._running) + 1)
        except RuntimeError as error:
            log.error("cannot start a job: %s", error)
            return self._keep(run, wait(f"the worker cannot start the job: {error}"))
        timer = loop.call_later(deadline - time.monotonic(), partial(job.cancel, Cancellation.DEADLINE))
        self._running[run] = _Running(job, deadline, timer)

    def _find_problem(self, run: str, event: Event, effects: Effects) -> str | None:
        return self.limits.find_problem(run, event, effects) if self.limits else None

    def _end(self, run: str, result: Result) -> None:
        self._running.pop(run).timer.cancel()
        self._keep(run, result)

    def _keep(self, run: str, result: Result) -> None:
        self.results[run] = result
        if self.on_result:
            self.on_result(run, result)
