"""Tracks the calls that an async job makes in threads, as with `asyncio.to_thread`.

A cancellation ends the task that awaits such a call, but not the call. The job would be reported as ended, and could
then run beside its own repeat.
"""

import asyncio
from collections.abc import Callable
from concurrent.futures import Executor, Future, ThreadPoolExecutor
from contextvars import ContextVar
from functools import partial
from typing import Any

_current: ContextVar[set[Future[None]] | None] = ContextVar("sprag_thread_calls", default=None)


def watch_loop(loop: asyncio.AbstractEventLoop) -> None:
    """Shadows `run_in_executor` on this one loop, because asyncio has no hook for it. Only jobs are affected."""
    if getattr(loop.run_in_executor, "func", None) is not _run_in_executor:
        vars(loop)["run_in_executor"] = partial(_run_in_executor, loop.run_in_executor)


def track_thread_calls() -> set[Future[None]]:
    """Returns the set of unfinished calls from the current context, and from the tasks that inherit it."""
    calls: set[Future[None]] = set()
    _current.set(calls)
    return calls


def _run_in_executor(
    run: Callable[..., asyncio.Future[Any]], executor: Executor | None, func: Callable[..., Any], *arguments: Any
) -> asyncio.Future[Any]:
    calls = _current.get()
    if calls is None or not isinstance(executor, ThreadPoolExecutor | None):
        return run(executor, func, *arguments)
    ended: Future[None] = Future()

    def call() -> Any:
        if not ended.set_running_or_notify_cancel():
            return None
        try:
            return func(*arguments)
        finally:
            ended.set_result(None)

    future = run(executor, call)
    calls.add(ended)
    ended.add_done_callback(calls.discard)
    # This succeeds only for a call that has not begun.
    future.add_done_callback(lambda _: ended.cancel())
    return future
