"""The futures that `w` returns."""

import asyncio
from collections.abc import Callable, Generator
from typing import Any

from . import log
from ._workflow_errors import Cancelled, leaves
from ._workflow_loop import Operation
from ._workflow_steps import StepRunner
from ._workflow_tasks import ScopedFuture, ScopedLoop, TaskCancelled, current_task


class _Awaited(ScopedFuture, Operation):
    """A result that has arrived is never replaced by a cancellation of the task that awaits it."""

    def __init__(self, loop: ScopedLoop, steps: StepRunner, cancellable: bool) -> None:
        super().__init__(loop)
        self._steps = steps
        self.is_cancellable = cancellable

    def __await__(self) -> Generator[Any, None, Any]:
        self._steps.check_outside_step()
        if not self.done():
            if task := current_task():
                task.begin_waiting(self)
            self._asyncio_future_blocking = True
            try:
                yield self
            except asyncio.CancelledError:
                if not self.done():
                    raise
        return self.result()

    __iter__ = __await__

    def result(self) -> Any:
        if self.cancelled():
            raise self._make_cancelled_error()
        return super().result()

    def _make_cancelled_error(self) -> asyncio.CancelledError:
        """`asyncio.gather` also calls this."""
        return TaskCancelled(self._cancel_message or "the task was cancelled")  # type: ignore[attr-defined]


class HostOperation(_Awaited):
    """Ends only with an outcome from the host."""

    def __init__(
        self, loop: ScopedLoop, steps: StepRunner, cancellable: bool, request_cancel: Callable[[], None]
    ) -> None:
        super().__init__(loop, steps, cancellable)
        self._request_cancel = request_cancel
        self.is_cancelling = False
        self._message: Any = None

    def cancel(self, msg: Any = None) -> bool:
        """Cancels the operation as its scope would. It is not done until a running try or a callee has ended.

        It can therefore still give a result, and continues if it has `cancellable=False`."""
        if self.done():
            return False
        self._steps.check_outside_step()
        if self.is_cancellable and not self.is_cancelling:
            self.is_cancelling = True
            self._message = msg
            self._request_cancel()
        return True

    def confirm_cancel(self, reason: str) -> None:
        asyncio.Future.cancel(self, self._message or reason)


class Wait(_Awaited):
    """Ends like the first of some futures, and cancels none of them. The failures of the others are only logged."""

    def __init__(
        self,
        loop: ScopedLoop,
        steps: StepRunner,
        cancellable: bool,
        futures: list[asyncio.Future[Any]],
        on_end: Callable[[], None],
        has_timeout: bool,
    ) -> None:
        super().__init__(loop, steps, cancellable)
        self._futures = futures
        self._on_end = on_end
        self._has_timeout = has_timeout
        self._first: asyncio.Future[Any] | None = None
        self.add_done_callback(self._detach)
        for future in futures:
            future.remove_done_callback(_warn_of_failure)
        if first := next((future for future in futures if future.done()), None):
            self._copy(first)
            return
        for future in futures:
            future.add_done_callback(self._copy)

    def add_timer(self, timer: asyncio.Future[Any], drop: Callable[[], None]) -> None:
        timer.add_done_callback(self._copy)
        self.add_done_callback(lambda _: drop())

    def cancel(self, msg: Any = None) -> bool:
        if self.done():
            return False
        return super().cancel(msg) if self.is_cancellable else True

    def _copy(self, future: asyncio.Future[Any]) -> None:
        if self.done():
            return
        self._first = future
        self._on_end()
        if future.cancelled():
            asyncio.Future.cancel(self)
        elif error := future.exception():
            self.set_exception(error)
        elif future.result() is None and self._has_timeout and future in self._futures:
            # None stands for the timeout.
            self.set_result(True)
        else:
            self.set_result(future.result())

    def _detach(self, _: object) -> None:
        for future in self._futures:
            future.remove_done_callback(self._copy)
            if future is not self._first:
                future.remove_done_callback(_warn_of_failure)
                future.add_done_callback(_warn_of_failure)


def _warn_of_failure(future: asyncio.Future[Any]) -> None:
    """Retrieves the exception, so that it does not fail the workflow."""
    error = None if future.cancelled() else future.exception()
    if error and not all(isinstance(it, Cancelled | asyncio.CancelledError) for it in leaves(error)):
        log.warn(f"an awaitable has failed after its wait had ended: {error!r}")
