"""Runs `async def` handlers. The standard event loop needs sockets, which a handler does not have."""

import asyncio
import time
from collections.abc import Coroutine
from typing import Any

# Marks a loop of its own as running when it is imported, so that has to happen before `install`.
import componentize_py_async_support  # noqa: F401


class _TimerLoop(asyncio.BaseEventLoop):
    """An event loop that only waits for timers. Host calls block, so nothing else can become ready."""

    def __init__(self) -> None:
        super().__init__()
        self._selector = self

    def select(self, timeout: float | None) -> None:
        if timeout is None:
            raise RuntimeError("deadlock: every task is waiting, and no timer is pending")
        if timeout > 0:
            time.sleep(timeout)

    def _process_events(self, events: object) -> None:
        """There are no I/O events."""

    def _write_to_self(self) -> None:
        """There is no other thread that could wake the loop."""


def install() -> None:
    asyncio._set_running_loop(None)
    asyncio.new_event_loop = asyncio.events.new_event_loop = _TimerLoop  # type: ignore[assignment]


def run(coroutine: Coroutine[Any, Any, Any]) -> Any:
    """Like `asyncio.run`, but a task's exception that nobody retrieved is raised instead of logged."""
    lost: list[BaseException] = []
    with asyncio.Runner() as runner:
        runner.get_loop().set_exception_handler(
            lambda _, context: lost.append(context.get("exception") or RuntimeError(context["message"]))
        )
        result = runner.run(coroutine)
    if lost:
        raise lost[0]
    return result
