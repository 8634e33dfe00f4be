"""The part of greenlet that SQLAlchemy's asyncio extension uses.

SQLAlchemy switches to the parent greenlet to await the driver. Host calls block, so the driver's coroutines never
suspend, and can run on the current stack instead.
"""

from collections.abc import Awaitable, Callable
from contextvars import ContextVar
from typing import Any


class _Main:
    def switch(self, awaitable: Awaitable[Any]) -> Any:
        steps = awaitable.__await__()
        try:
            # `asyncio.sleep(0)` yields None.
            while next(steps) is None:
                pass
        except StopIteration as stop:
            return stop.value
        steps.close()
        raise RuntimeError(
            "without greenlet, code that SQLAlchemy calls can await only the sprag:// driver. "
            "Await other work outside run_sync and event listeners"
        )


_MAIN = _Main()
_current: ContextVar[Any] = ContextVar("greenlet", default=_MAIN)
getcurrent = _current.get


class greenlet:
    """Runs its function to the end in the first `switch`, and returns the result from the second."""

    parent = _MAIN

    def __init__(self, run: Callable[..., Any], _parent: object) -> None:
        self._run = run
        self._has_run = False
        self.dead = False

    def switch(self, /, *arguments: Any, **options: Any) -> Any:
        if self._has_run:
            self.dead = True
            return arguments[0]
        self._has_run = True
        token = _current.set(self)
        try:
            # SQLAlchemy requires at least one awaitable, and passes its value to the next `switch`.
            return _resolved(self._run(*arguments, **options))
        finally:
            _current.reset(token)


async def _resolved(value: Any) -> Any:
    return value
