"""How signals and cancellations pass through asyncio's wrappers. `run` copies this into a new project."""

import asyncio
from collections.abc import Callable
from typing import Any

import pytest
from sprag import Message, context
from sprag.workflow import Cancelled, Workflow
from test_cancellation_cases import CASES
from test_workflows import HOUR, SECOND, empty_handler, flow, start  # noqa: F401 (a fixture)


async def in_group(operation: Any) -> Any:
    async with asyncio.TaskGroup() as group:
        task = group.create_task(operation)
    return task.result()


async def in_gather(operation: Any) -> Any:
    return (await asyncio.gather(operation))[0]


async def in_wait(operation: Any) -> Any:
    done, _ = await asyncio.wait([operation])
    return done.pop().result()


async def first_completed(*futures: Any) -> Any:
    return await next(iter(asyncio.as_completed(futures)))


def with_callback(operation: Any) -> Any:
    future = asyncio.get_running_loop().create_future()
    operation.add_done_callback(lambda _: future.set_result(operation.result()))
    return future


WRAPPERS = {
    "bare": lambda operation: operation,
    "task": asyncio.create_task,
    "shield": asyncio.shield,
    "callback": with_callback,
    "wait_for": lambda operation: asyncio.create_task(asyncio.wait_for(operation, None)),
    "gather": lambda operation: asyncio.create_task(in_gather(operation)),
    "group": lambda operation: asyncio.create_task(in_group(operation)),
    "wait": lambda operation: asyncio.create_task(in_wait(operation)),
    "as_completed": lambda operation: asyncio.create_task(first_completed(operation)),
}


@pytest.mark.parametrize("wrapper", WRAPPERS)
def test_the_loser_of_a_wait_takes_the_next_signal(wrapper: str) -> None:
    async def function(w: Workflow, _: Message) -> object:
        loser = WRAPPERS[wrapper](w.receive("Go"))
        await w.wait([loser], timeout=SECOND)
        assert not loser.done()
        later = await w.receive("Go")
        return [(await loser).json(), later.json()]

    host = start(function)
    host.advance(SECOND)
    for number in range(2):
        host.deliver("Go", json=number)
    assert flow(host).output == [0, 1]


def test_a_receive_that_is_polled_or_has_a_callback_gets_its_signal() -> None:
    async def function(w: Workflow, _: Message) -> object:
        seen = []
        w.receive("Go").add_done_callback(lambda it: seen.append(it.result().json()))
        stop = w.receive("Stop")
        while not stop.done():
            await w.sleep(SECOND)
        return seen

    host = start(function)
    host.deliver("Go", json=1)
    host.deliver("Stop")
    host.advance(SECOND)
    assert flow(host).output == [1]


@pytest.mark.parametrize("wrapper", ["bare", "task"])
@pytest.mark.parametrize("then", [lambda sleep: sleep, lambda sleep: asyncio.wait([sleep])])
@pytest.mark.filterwarnings("ignore:workflow .* after it had received its cancellation")
def test_a_cancellation_that_nothing_reads_is_raised_at_the_next_wait(wrapper: str, then: Callable[..., Any]) -> None:
    async def function(w: Workflow, _: Message) -> None:
        await asyncio.wait([WRAPPERS[wrapper](it) for it in (w.sleep(HOUR), w.receive("Go"))])
        await then(w.sleep(SECOND))
        await w.step("charge", lambda _: None)

    host = start(function)
    host.cancel()
    host.advance(SECOND)
    assert (flow(host).phase, flow(host).tries) == ("cancelled", [])


@pytest.mark.parametrize("wrapper", sorted(WRAPPERS.keys() - {"callback"}))
def test_the_function_can_catch_a_cancellation_and_compensate(wrapper: str) -> None:
    async def function(w: Workflow, _: Message) -> None:
        try:
            await w.wait([WRAPPERS[wrapper](it) for it in (w.sleep(HOUR), w.receive("Go"))])
        except* Cancelled:
            await w.sleep(SECOND, cancellable=False)
            w.set_status("compensated")

    host = start(function)
    host.cancel()
    host.advance(SECOND)
    assert (flow(host).phase, flow(host).status) == ("completed", "compensated")


def test_a_background_task_can_pass_a_cancellation_on() -> None:
    async def function(w: Workflow, _: Message) -> str:
        stopped = asyncio.Event()

        async def watch() -> None:
            with pytest.raises(Cancelled):
                await w.receive("Stop")
            stopped.set()

        watcher = asyncio.create_task(watch())
        await stopped.wait()
        await w.sleep(SECOND, cancellable=False)
        await watcher
        return "compensated"

    host = start(function)
    host.cancel()
    host.advance(SECOND)
    assert flow(host).output == "compensated"


@pytest.mark.parametrize("name", CASES)
@pytest.mark.filterwarnings("ignore:workflow .* after it had received its cancellation")
def test_a_cancelled_workflow_runs_only_its_compensation(name: str) -> None:
    function, steps = CASES[name]
    host = start(function)
    host.cancel()
    host.advance(SECOND)
    assert (flow(host).phase, flow(host).status, flow(host).calls) == ("cancelled", steps, [])
    assert sorted(it.name for it in flow(host).tries if it.result == "done") == steps


def test_a_step_that_is_pending_after_a_wait_continues() -> None:
    async def function(w: Workflow, _: Message) -> object:
        export = w.step("export", lambda _: 1 / (context.attempt() - 1))
        await w.wait([export], timeout=SECOND / 2)
        await w.sleep(SECOND)
        return export.result()

    host = start(function)
    host.advance(HOUR)
    assert flow(host).output == 1
