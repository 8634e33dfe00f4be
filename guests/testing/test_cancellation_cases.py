"""Workflows that are cancelled inside asyncio's joins and locks. `run` copies this into a new project."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from datetime import timedelta
from typing import Any

from sprag import context, transient
from sprag.workflow import Cancelled, Workflow

HOUR = timedelta(hours=1)
#: By name: the function, and the steps that succeed if it is cancelled at its first wait.
CASES: dict[str, tuple[Callable[..., Any], list[str]]] = {}


class Order:
    """Lists its finished steps in the workflow's status."""

    def __init__(self, w: Workflow) -> None:
        self.w = w
        self.steps: list[str] = []
        w.set_status(self.steps)

    async def step(self, name: str, tries: int = 1, **options: Any) -> None:
        await self.w.step(name, lambda _: None if context.attempt() >= tries else transient("not yet"), **options)
        self.steps.append(name)
        self.w.set_status(sorted(self.steps))

    async def undo(self, name: str) -> None:
        await self.step(name, cancellable=False)

    async def undo_if_cancelled(self, name: str, work: Awaitable[Any]) -> None:
        try:
            await work
        except Cancelled:
            await self.undo(name)
            raise

    async def decide(self, approval: Any = None) -> None:
        """Reads neither outcome."""
        await asyncio.wait([approval or self.w.receive("Go"), self.w.sleep(HOUR)])


def case(*steps: str) -> Callable[[Any], None]:
    def register(function: Any) -> None:
        CASES[function.__name__] = (lambda w, _: function(w, Order(w)), sorted(steps))

    return register


@case("release")
async def step_after_a_join(w: Workflow, order: Order) -> None:
    await order.decide()
    await order.undo_if_cancelled("release", order.step("charge"))


@case("release")
async def call_after_a_join(w: Workflow, order: Order) -> None:
    await asyncio.wait([w.receive("Go"), w.receive("Stop")])
    await order.undo_if_cancelled("release", w.call("work", "Charge"))


@case()
async def group_after_a_join(w: Workflow, order: Order) -> None:
    await order.decide()
    async with asyncio.TaskGroup() as group:
        group.create_task(order.step("charge"))
        group.create_task(w.step("ship", lambda *_: None, "parcel"))


@case()
async def finished_task_is_cancelled_too(w: Workflow, order: Order) -> None:
    approval = asyncio.create_task(w.receive("Go"))
    await order.decide(approval)
    approval.cancel()
    await order.step("charge")


@case("release")
async def task_has_compensated(w: Workflow, order: Order) -> None:
    await asyncio.wait([asyncio.create_task(order.undo_if_cancelled("release", w.receive("Go")))])
    await order.step("charge")


@case("release", "unlock", "audit")
async def cleanup_after_a_join(w: Workflow, order: Order) -> None:
    @asynccontextmanager
    async def lock() -> AsyncIterator[None]:
        yield
        await order.undo("unlock")

    async with lock():
        try:
            await order.decide()
        finally:
            await asyncio.gather(order.undo("release"))
    await order.step("audit", cancellable=False)
    await order.step("charge")


@case("release")
async def errors_are_inspected(w: Workflow, order: Order) -> None:
    done, _ = await asyncio.wait([w.receive("Go"), asyncio.shield(w.receive("Stop"))])
    if error := done.pop().exception():
        await order.undo("release")
        raise error


@case("release")
async def wait_is_shared_with_a_task(w: Workflow, order: Order) -> None:
    deadline = w.sleep(HOUR)
    watcher = asyncio.create_task(deadline)
    with suppress(Cancelled):
        await deadline
    await order.undo("release")
    await watcher


@case("release")
async def results_as_completed(w: Workflow, order: Order) -> None:
    for result in asyncio.as_completed([w.receive("Go"), asyncio.wait_for(w.sleep(HOUR), None)]):
        await order.undo_if_cancelled("release", result)


@case("release hotel", "book car", "release car")
async def group_with_steps(w: Workflow, order: Order) -> None:
    async def book_car() -> None:
        await order.step("book car", tries=2, cancellable=False)
        await order.undo_if_cancelled("release car", w.receive("Go"))

    async with asyncio.TaskGroup() as group:
        group.create_task(w.sleep(HOUR))
        group.create_task(order.undo_if_cancelled("release hotel", order.step("book hotel", tries=2)))
        group.create_task(book_car())
        group.create_task(asyncio.Event().wait())


async def holding(lock: Any, work: Callable[[], Awaitable[Any]]) -> None:
    async with lock:
        await work()


@case("release", "audit", "refund")
async def jobs_behind_a_semaphore(w: Workflow, order: Order) -> None:
    slots = asyncio.Semaphore(1)
    jobs = [
        lambda: w.receive("Go"),
        lambda: order.undo_if_cancelled("release", order.step("charge")),
        lambda: order.step("audit", cancellable=False),
        lambda: asyncio.gather(order.step("pack"), order.step("ship")),
    ]
    try:
        await asyncio.gather(*(holding(slots, job) for job in jobs))
    except Cancelled:
        await holding(slots, lambda: order.undo("refund"))
        raise


@case("refund")
async def step_behind_a_background_holder(w: Workflow, order: Order) -> None:
    lock = asyncio.Lock()
    holder = asyncio.create_task(holding(lock, lambda: w.receive("Go")))
    holder.add_done_callback(lambda task: task.exception())
    await asyncio.sleep(0)
    try:
        await holding(lock, lambda: order.step("charge"))
    except Cancelled:
        await order.undo("refund")
        raise


@case("refund")
async def lock_inside_a_context_manager(w: Workflow, order: Order) -> None:
    lock = asyncio.Lock()

    @asynccontextmanager
    async def locked() -> AsyncIterator[None]:
        async with lock:
            yield

    jobs = [lambda: w.receive("Go"), lambda: order.step("charge")]
    await order.undo_if_cancelled("refund", asyncio.gather(*(holding(locked(), job) for job in jobs)))
