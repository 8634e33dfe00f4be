"""One run of a handler in a worker: a plain function in a thread, or an async one in a task."""

import asyncio
import contextvars
from collections.abc import Awaitable, Callable
from contextlib import suppress
from enum import Enum
from typing import Any

from ._delivery import Delivery
from ._django_connections import manage_connections, manage_connections_async
from ._executor import Executor
from ._failures import report_refused
from ._handlers import Handler
from ._log import log
from ._results import Result, wait
from ._thread_calls import track_thread_calls
from ._tracing import start_span

# An event loop holds only weak references to its tasks.
_tasks: set[asyncio.Task[Result]] = set()


class Cancellation(Enum):
    DEADLINE = "the job was cancelled at its time limit (limits.time)"
    STOP = "the job was cancelled because its worker is stopping"
    DONE = "the job was cancelled because the host no longer wants it"


class Job:
    """Calls `on_end` once, from any thread, after the handler has ended."""

    def __init__(
        self, handler: Handler, delivery: Delivery, executor: Executor, on_end: Callable[[Result], None]
    ) -> None:
        self._handler = handler
        self._delivery = delivery
        self._executor = executor
        self._on_end = on_end
        # Empty, so that concurrent jobs do not share the database session or the span of the code that started them.
        self._context = contextvars.Context()
        self._cancellation: Cancellation | None = None
        self._task: asyncio.Task[BaseException | None] | None = None
        self._end_span: Callable[[Result], None] | None = None

    def start(self, running: int) -> None:
        """Raises `RuntimeError` if the process has no thread to spare, or if the event loop is closed."""
        if self._handler.is_async:
            self._executor.loop.call_soon_threadsafe(self._start_task, None, context=self._context)
        else:
            self._executor.submit(self._run_in_thread, running)

    def cancel(self, cancellation: Cancellation) -> None:
        """The first cancellation decides what an error means. A later one could interrupt the job's cleanup."""
        if self._mark_cancelled(cancellation):
            # A closed loop runs no task.
            with suppress(RuntimeError):
                self._executor.loop.call_soon_threadsafe(self._cancel_task, cancellation.value)

    def _cancel_task(self, text: str) -> None:
        if self._task:
            self._task.cancel(text)

    def _mark_cancelled(self, cancellation: Cancellation) -> bool:
        if self._cancellation:
            return False
        self._cancellation = cancellation
        self._delivery._cancel(cancellation.value)
        return True

    def _run_in_thread(self) -> None:
        try:
            outcome = self._context.run(self._call_in_thread)
            if not isinstance(outcome, Result):
                self._executor.loop.call_soon_threadsafe(self._start_task, outcome, context=self._context)
                return
        except BaseException as error:
            outcome = report_refused(error)
        self._end(outcome)

    def _call_in_thread(self) -> Result | Awaitable[object]:
        self._end_span = start_span(self._delivery)
        with manage_connections():
            try:
                started = self._handler.call(self._delivery)
            except BaseException as error:
                return self._delivery._finish(error)
            return self._delivery._finish(None) if started is None else started

    def _start_task(self, started: Awaitable[object] | None) -> None:
        task = asyncio.create_task(self._supervise(started))
        _tasks.add(task)
        task.add_done_callback(self._end_task)

    async def _supervise(self, started: Awaitable[object] | None) -> Result:
        """The handler has a task of its own, so that its cancellation cannot interrupt the steps after it."""
        if started is None:
            self._end_span = start_span(self._delivery)
        thread_calls = track_thread_calls()
        async with manage_connections_async():
            task = self._task = asyncio.create_task(self._call_in_task(started))
            await self._outlast(task)
            if self._cancellation:
                for call in thread_calls.copy():
                    await self._outlast(asyncio.wrap_future(call))
            if task.cancelled():
                return await self._delivery._finish_async(asyncio.CancelledError("the job has not begun"))
            return await self._delivery._finish_async(task.result())

    async def _outlast(self, future: asyncio.Future[Any]) -> None:
        while not future.done():
            try:
                await asyncio.wait([future])
            except asyncio.CancelledError:
                # The application's loop is ending, and has cancelled all of its tasks.
                self._mark_cancelled(Cancellation.STOP)

    async def _call_in_task(self, started: Awaitable[object] | None) -> BaseException | None:
        """Returns the error, because asyncio would end the loop for a `SystemExit`."""
        try:
            self._delivery.raise_if_cancelled()
            if (awaitable := self._handler.call(self._delivery) if started is None else started) is not None:
                await awaitable
        except KeyboardInterrupt:
            self._mark_cancelled(Cancellation.STOP)
            raise
        except BaseException as error:
            return error
        return None

    def _end_task(self, task: asyncio.Task[Result]) -> None:
        _tasks.discard(task)
        if task.cancelled():
            self._end(wait(Cancellation.STOP.value))
        else:
            self._end(report_refused(error) if (error := task.exception()) else task.result())

    def _end(self, result: Result) -> None:
        if self._cancellation and not result.is_success:
            is_late = self._cancellation is Cancellation.DEADLINE
            result = result.to_timeout() if is_late else wait(self._cancellation.value)
        try:
            if self._end_span:
                self._end_span(result)
        except Exception:
            log.exception("cannot end the job's span")
        self._on_end(result)
