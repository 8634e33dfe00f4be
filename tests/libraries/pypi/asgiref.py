import asyncio

from asgiref.local import Local
from asgiref.sync import async_to_sync, sync_to_async

local = Local()


@sync_to_async
def descend(depth):
    local.path = [*local.path, depth, asyncio._get_running_loop()]
    if depth:
        async_to_sync(descend)(depth - 1)


async def main():
    local.path = []
    await descend(2)
    try:
        await sync_to_async(int, thread_sensitive=False)("x")
    except ValueError as error:
        return [local.path, str(error)]


async def run(_):
    return [await main(), await asyncio.to_thread(async_to_sync(main))]
