"""The recorded project's workflow in Python. ../journals.py describes it."""

import asyncio
from collections.abc import Awaitable
from datetime import timedelta

from sprag import Message, WitWorld, state  # noqa: F401 (WitWorld is the export)
from sprag.workflow import Cancelled, Workflow, workflow


@workflow("Order", receives=["Approved"])
async def order(w: Workflow, message: Message) -> object:
    def step(name: str) -> Awaitable[None]:
        return w.step(name, lambda _: log_step(message.session_id, name))

    await step("reserve")
    for milliseconds in message.json():
        waits = [w.receive("Approved"), w.sleep(timedelta(milliseconds=milliseconds))]
        try:
            done, _ = await asyncio.wait(waits, return_when=asyncio.FIRST_COMPLETED)
            signal = done.pop().result()
        except Cancelled:
            await step("release")
            raise
        if signal:
            await step("ship")
            return signal.json()
        await step("remind")
    return None


def log_step(session: str, name: str) -> None:
    state.set_json(session, [*state.get_json(session, []), name])
