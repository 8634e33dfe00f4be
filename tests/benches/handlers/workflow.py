from functools import partial

from sprag import Message, WitWorld, config, http  # noqa: F401
from sprag.workflow import Workflow, workflow


def add(total: int, amount: int, _key: str) -> int:
    return total + amount


def post(index: int, key: str) -> int:
    return http.post(config.get("url"), headers={"Idempotency-Key": key}, json={"index": index}).success().status


@workflow("Work")
async def work(w: Workflow, message: Message) -> int:
    job = message.json()
    total = 0
    for _ in range(job["steps"]):
        total = await w.step("add", partial(add, total, job["amount"]))
    return total


@workflow("Notify")
async def notify(w: Workflow, message: Message) -> int:
    steps = message.json()["steps"]
    for index in range(steps):
        await w.step("notify", partial(post, index))
    return steps
