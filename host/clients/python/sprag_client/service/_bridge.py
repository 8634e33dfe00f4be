"""Runs synchronous code in a thread, while the calling task awaits that code's async calls."""

import asyncio
import contextvars
import threading
from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from typing import Any

from ._database import Resolve, T

_Request = tuple[Callable[[], Awaitable[Any]], contextvars.Context, Future[Any]]


async def run_bridged(function: Callable[[Resolve], T]) -> T:
    """A cancellation is raised from the function's current or next async call, so the function always cleans up."""
    loop = asyncio.get_running_loop()
    requests: asyncio.Queue[_Request | None] = asyncio.Queue()
    outcome: Future[T] = Future()

    def resolve(call: Callable[[], Awaitable[Any]]) -> Any:
        response: Future[Any] = Future()
        loop.call_soon_threadsafe(requests.put_nowait, (call, contextvars.copy_context(), response))
        return response.result()

    def run() -> None:
        try:
            outcome.set_result(function(resolve))
        except BaseException as error:
            outcome.set_exception(error)
        loop.call_soon_threadsafe(requests.put_nowait, None)

    # The loop's executor has too few threads for many concurrent jobs, and the jobs may need it themselves.
    threading.Thread(target=contextvars.copy_context().run, args=[run], name="sprag-once", daemon=True).start()
    cancellation: asyncio.CancelledError | None = None
    while True:
        try:
            request = await requests.get()
        except asyncio.CancelledError as error:
            cancellation = error
            continue
        if request is None:
            if cancellation:
                raise cancellation from outcome.exception()
            return outcome.result()
        call, context, response = request
        task = asyncio.create_task(_respond(call, response), context=context)
        if cancellation:
            # After the task has begun, so that a rollback is still sent.
            loop.call_soon(task.cancel, *cancellation.args[:1])
            cancellation = None
        try:
            await task
        except asyncio.CancelledError as error:
            # The cancellation has come just before the call, or just after it.
            if response.done():
                cancellation = error
            else:
                response.set_exception(error)


async def _respond(call: Callable[[], Awaitable[Any]], response: Future[Any]) -> None:
    try:
        response.set_result(await call())
    except BaseException as error:
        response.set_exception(error)
