"""The recorded workflow in Python. ../../workflows.py describes it."""

import asyncio
import random
import time
from collections.abc import Awaitable
from datetime import timedelta

from sprag import Message, WitWorld, config, failed, http, on, state, transient  # noqa: F401 (WitWorld is the export)
from sprag.workflow import Cancelled, Workflow, workflow

HOUR = timedelta(hours=1)


@workflow("Checkout", receives=["Approved"])
async def checkout(w: Workflow, message: Message) -> list[object]:
    return [await perform(w, message.session_id, operation) for operation in message.json()]


@on("Block")
def block(message: Message) -> None:
    raise failed("blocked", "this message blocks its session")


async def perform(w: Workflow, session: str, operation: str) -> object:
    def step(name: str) -> Awaitable[str]:
        return w.step(name, lambda key: request(session, name, key))

    if operation.startswith("call "):
        return await w.call("checkout", "Checkout", session_id=f"{session}-child", json=operation.split()[1:])
    match operation:
        case "sleep":
            return await w.sleep(HOUR)
        case "receive":
            return (await w.receive("Approved")).json()
        case "timeout":
            signal = await w.receive("Approved", timeout=HOUR)
            return signal.json() if signal else None
        case "call":
            return await w.call("checkout", "Checkout", session_id="child", json=["reserve", "receive", "ship"])
        case "join":
            return await asyncio.gather(step("charge"), step("reserve"))
        case "count":
            return await w.step("count", lambda _: count_commit(session))
        case "pay":
            return await w.step("pay", lambda key, payer: request(payer, "pay", key), session)
        case "scope":
            async with w.scope() as inner:
                return await perform(inner, session, "receive")
        case "refundable":
            try:
                return await perform(w, session, "receive")
            except Cancelled:
                await w.step("refund", lambda key: request(session, "refund", key), cancellable=False)
                raise
        case "draw":
            drawn = f"{random.random()} {time.time_ns()}"
            return drawn == await w.step("draw", lambda _: drawn)
    return await step(operation)


def count_commit(session: str) -> int:
    count = state.get_json(session, 0) + 1
    state.set_json(session, count)
    return count


def request(session: str, name: str, key: str) -> str:
    count_commit(session)
    response = http.post(f"{config.get('provider')}/{session}/{name}", headers={"Idempotency-Key": key}, body=b"")
    if response.status == 402:
        raise failed("declined", "the card was declined")
    if response.status != 200:
        raise transient("the provider is unavailable")
    return response.text()
