"""The threads and the event loop on which jobs run."""

import asyncio
import threading
from collections.abc import Callable
from queue import SimpleQueue

from ._thread_calls import watch_loop


class Executor:
    """Its threads are daemons, unlike those of `ThreadPoolExecutor`.

    A stuck job would otherwise keep the process alive after its lease has ended, and run beside its own repeat.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop | None) -> None:
        self.loop = loop or asyncio.new_event_loop()
        """Runs the async handlers: the application's loop if it has one."""
        watch_loop(self.loop)
        self._calls: SimpleQueue[Callable[[], None] | None] = SimpleQueue()
        self._threads = 0
        self._closed = None if loop else asyncio.Event()
        if self._closed:
            threading.Thread(target=self._run_loop, args=[self._closed], name="sprag-loop", daemon=True).start()

    def submit(self, call: Callable[[], None], running: int) -> None:
        """`running` counts the jobs, with this one. Threads are reused, because they can own database connections."""
        if self._threads < running:
            threading.Thread(target=self._run_calls, name=f"sprag-job-{self._threads + 1}", daemon=True).start()
            self._threads += 1
        self._calls.put(call)

    def close(self) -> None:
        for _ in range(self._threads):
            self._calls.put(None)
        if self._closed and not self.loop.is_closed():
            self.loop.call_soon_threadsafe(self._closed.set)

    def _run_calls(self) -> None:
        while call := self._calls.get():
            call()
            # An idle thread should not keep the last message in memory.
            del call

    def _run_loop(self, closed: asyncio.Event) -> None:
        with asyncio.Runner(loop_factory=lambda: self.loop) as runner:
            runner.run(closed.wait())
