"""A running worker, as the application sees it."""

import asyncio
import os
import socket
import threading
from collections.abc import Mapping
from concurrent.futures import Future, InvalidStateError
from contextlib import suppress
from datetime import timedelta
from typing import Self, TypedDict

from ._arguments import check_name, to_milliseconds
from ._delivery import find_running_loop
from ._erasure import ERASURE_TYPE
from ._executor import Executor
from ._handlers import Handler
from ._lease import Lease
from ._log import log
from ._runs import Runs
from ._signals import Signals
from ._socket import Address
from ._tables import Purger

#: The workers of this process that have not stopped.
running_workers: set["Worker"] = set()


class WorkerOptions(TypedDict, total=False):
    """The keyword arguments of `Service.run` and `Service.start`."""

    concurrency: int
    """How many jobs run at once. The default is 1."""
    url: str | None
    """The address of a host or a load balancer. The default is `SPRAG_URL`, or else that of `sprag dev`."""
    token: str | None
    """A token with the role `service`. The default is `SPRAG_TOKEN`. `sprag dev` needs none."""
    name: str | None
    """Identifies the worker to operators. The default is the machine's name and the process id."""
    stop_grace: timedelta
    """How long a stop lets jobs run before it cancels them. The default is 20 seconds."""
    unhealthy_after: timedelta
    """How long a job may outlast its time limit before the worker is stalled. The default is 30 seconds."""


class Worker:
    """The worker that `Service.start` returns. The end of a `with` or `async with` block stops it and waits for it."""

    def __init__(
        self, handler: str, handlers: Mapping[str, Handler], purger: Purger, options: WorkerOptions, is_foreground: bool
    ) -> None:
        """@private"""
        if unknown := options.keys() - WorkerOptions.__optional_keys__:
            raise TypeError(f"unexpected keyword argument {min(unknown)!r}")
        if handlers.keys() <= {ERASURE_TYPE}:
            raise ValueError("the service has no handlers; register them with `on` before the worker starts")
        concurrency = options.get("concurrency", 1)
        if type(concurrency) is not int or concurrency < 1:
            raise ValueError(f"concurrency must be a positive int; got {concurrency!r}")
        address = Address(check_name("handler", handler), options.get("url"), options.get("token"))
        name = check_name("name", options.get("name") or f"{socket.gethostname()}:{os.getpid()}")
        grace = to_milliseconds("stop_grace", options.get("stop_grace", timedelta(seconds=20))) / 1000
        overdue = to_milliseconds("unhealthy_after", options.get("unhealthy_after", timedelta(seconds=30))) / 1000

        self._overdue_seconds = overdue
        self._application_loop = find_running_loop()
        self._runs = Runs(handlers, purger, Executor(self._application_loop), concurrency)
        self._lease = Lease(address, name, self._runs)
        self._loop = asyncio.new_event_loop()
        self._ended: Future[None] = Future()
        # A future that is running cannot be cancelled by a task that waits for it.
        self._ended.set_running_or_notify_cancel()
        self._signals = Signals(self.stop, self._end, self._ended, is_foreground)
        self._thread = threading.Thread(target=self._keep_lease, args=[grace], name="sprag-lease", daemon=True)

    def is_healthy(self) -> bool:
        """Whether a host is renewing the lease, and the worker is not stalled."""
        return self in running_workers and self._lease.is_connected and not self.is_stalled()

    def is_stalled(self) -> bool:
        """Whether a job has outlasted its time limit by `unhealthy_after`. Only a restart ends such a job."""
        return self._runs.is_overdue(self._overdue_seconds)

    def stop(self) -> None:
        """Begins a graceful stop, and returns at once. Any thread, job or signal handler can call it."""
        # The loop is closed once the worker has stopped.
        with suppress(RuntimeError):
            self._loop.call_soon_threadsafe(self._lease.stop)

    def wait(self) -> None:
        """Blocks until the worker has stopped."""
        if self._application_loop and self._application_loop is find_running_loop():
            raise RuntimeError("this would block the event loop of the jobs; use `async with`, or await wait_async()")
        try:
            self._ended.result()
        finally:
            self._restore_signals()

    async def wait_async(self) -> None:
        """Waits until the worker has stopped."""
        try:
            await asyncio.wrap_future(self._ended)
        finally:
            self._restore_signals()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self.stop()
        self.wait()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *exception: object) -> None:
        self.stop()
        await self.wait_async()

    def _start(self) -> None:
        self._signals.install()
        running_workers.add(self)
        try:
            self._thread.start()
        except RuntimeError:
            self._end()
            raise

    def _restore_signals(self) -> None:
        if self._ended.done():
            self._signals.restore()

    def _keep_lease(self, grace: float) -> None:
        with asyncio.Runner(loop_factory=lambda: self._loop) as runner:
            try:
                runner.run(self._lease.keep(grace, self._end))
            except BaseException as error:
                log.exception("the worker has failed")
                self._end(error)
            finally:
                self._runs.close()
                self._end()

    def _end(self, error: BaseException | None = None) -> None:
        running_workers.discard(self)
        # Only the first call counts.
        with suppress(InvalidStateError):
            if error:
                self._ended.set_exception(error)
            else:
                self._ended.set_result(None)


def _stop_at_exit() -> None:
    workers = list(running_workers)
    for worker in workers:
        worker.stop()
    for worker in workers:
        worker._ended.exception()


# A function in `atexit` would be too late: by then, every `ThreadPoolExecutor` refuses work, which would fail the jobs.
# These hooks run in reverse order, and importing that class has already registered its own.
threading._register_atexit(_stop_at_exit)  # type: ignore[attr-defined]
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=running_workers.clear)
