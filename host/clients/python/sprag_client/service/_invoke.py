"""Calls a handler from a unit test. Unlike a worker, it leaves the test's database connections open."""

import asyncio
from collections.abc import Awaitable

from ._delivery import Delivery
from ._handlers import Handler
from ._results import Result


def invoke(handler: Handler, delivery: Delivery) -> Result:
    started = _start(handler, delivery)
    return started if isinstance(started, Result) else asyncio.run(_complete(started, delivery))


async def invoke_async(handler: Handler, delivery: Delivery) -> Result:
    started = _start(handler, delivery) if handler.is_async else await asyncio.to_thread(_start, handler, delivery)
    return started if isinstance(started, Result) else await _complete(started, delivery)


def _start(handler: Handler, delivery: Delivery) -> Result | Awaitable[object]:
    try:
        started = handler.call(delivery)
    except Exception as error:
        return delivery._finish(error)
    return delivery._finish(None) if started is None else started


async def _complete(started: Awaitable[object], delivery: Delivery) -> Result:
    try:
        await started
    except Exception as error:
        return await delivery._finish_async(error)
    return await delivery._finish_async(None)
