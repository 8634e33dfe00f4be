"""A queue of async tasks that wait for a transaction to end."""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from wit_world.imports import context


@dataclass(eq=False)
class _Waiter:
    is_blocked: Callable[[], bool]
    #: Its result is false if the wait cannot end.
    future: asyncio.Future[bool]


class WaitQueue:
    def __init__(self) -> None:
        self._waiters: list[_Waiter] = []
        #: The milliseconds before the time limit at which waits end, so that the run can still report its reason.
        self._reserve: float = 0

    async def wait(self, is_blocked: Callable[[], bool]) -> None:
        """Also returns if the wait cannot end. The caller's statement then fails, and gives the reason."""
        if not is_blocked():
            return
        loop: Any = asyncio.get_running_loop()
        self._reserve = self._reserve or context.remaining() / 20
        loop.on_idle = self._end_hopeless_wait
        waiter = _Waiter(is_blocked, loop.create_future())
        self._waiters.append(waiter)
        try:
            while await waiter.future and is_blocked():
                waiter.future = loop.create_future()
        finally:
            self._waiters.remove(waiter)
            self.wake_next()

    def wake_next(self) -> None:
        for waiter in self._waiters:
            if not waiter.future.done() and not waiter.is_blocked():
                waiter.future.set_result(True)
                return

    def _end_hopeless_wait(self, timeout: float | None) -> bool:
        """Called when no request is pending. Nothing can happen then before the next timer, in `timeout` seconds."""
        loop = asyncio.get_running_loop()
        futures = (waiter.future for waiter in self._waiters)
        future = next((it for it in futures if not it.done() and it.get_loop() is loop), None)
        if future is None or (timeout is not None and timeout * 1000 + self._reserve < context.remaining()):
            return False
        future.set_result(False)
        return True
