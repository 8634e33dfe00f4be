import asyncio
from contextvars import ContextVar

import anyio
from anyio import from_thread, to_thread

tenant = ContextVar("tenant")


async def double(number):
    return await to_thread.run_sync(lambda: 2 * number)


def work():
    seen = tenant.get()
    tenant.set("worker")
    results = [seen, asyncio._get_running_loop(), from_thread.run(double, 4), from_thread.run_sync(abs, -1)]
    from_thread.check_cancelled()
    return results


async def run(_):
    tenant.set("caller")
    results = await to_thread.run_sync(work, limiter=anyio.CapacityLimiter(1))
    try:
        await to_thread.run_sync(int, "x")
    except ValueError as error:
        return [results, tenant.get(), str(error)]
