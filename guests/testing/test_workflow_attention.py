"""Which of a workflow's waits get signals and cancellations. `run` copies this into a new project."""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import Any

import pytest
from sprag import Message, context
from sprag.workflow import Cancelled, Workflow
from test_cancellation_cases import CASES
from test_workflows import HOUR, SECOND, define, empty_handler, flow, start  # noqa: F401 (a fixture)


async def in_group(operation: Any) -> Any:
    async with asyncio.TaskGroup() as group:
        task = group.create_task(operation)
    return task.result()


async def in_gather(operation: Any) -> Any:
    return (await asyncio.gather(operation))[0]


async def first_completed(*futures: Any) -> Any:
    return await next(iter(asyncio.as_completed(futures)))


async def race(*futures: Any) -> Any:
    done, _ = await asyncio.wait(futures, return_when=asyncio.FIRST_COMPLETED)
    return done.pop().result()


def with_callback(operation: Any) -> Any:
    future = asyncio.get_running_loop().create_future()
    operation.add_done_callback(lambda _: future.set_result(operation.result()))
    return future


async def collect(w: Workflow, add: Callable[[Any], object]) -> None:
    while True:
        add((await w.receive("Go")).json())


WRAPPERS = {
    "bare": lambda operation: operation,
    "task": asyncio.create_task,
    "shield": asyncio.shield,
    "callback": with_callback,
    "wait_for": lambda operation: asyncio.create_task(asyncio.wait_for(operation, None)),
    "gather": lambda operation: asyncio.create_task(in_gather(operation)),
    "group": lambda operation: asyncio.create_task(in_group(operation)),
    "wait": lambda operation: asyncio.create_task(race(operation)),
    "as_completed": lambda operation: asyncio.create_task(first_completed(operation)),
}


@pytest.mark.parametrize("first", [race, first_completed])
@pytest.mark.parametrize("wrapper", WRAPPERS)
def test_a_loser_takes_no_signal_until_it_is_awaited_again(wrapper: str, first: Callable[..., Any]) -> None:
    async def function(w: Workflow, _: Message) -> object:
        loser = WRAPPERS[wrapper](w.receive("Go"))
        await first(loser, w.sleep(SECOND))
        assert not loser.done()
        await w.sleep(SECOND)
        signals = [await w.receive("Go")]
        # Only an awaited receive is preferred to this one for its lower id.
        signals += await asyncio.gather(loser, w.receive("Go"))
        return [signal.json() for signal in signals]

    host = start(function)
    host.advance(SECOND)
    for number in range(3):
        host.deliver("Go", json=number)
    host.advance(SECOND)
    assert flow(host).output == [0, 1, 2]


@pytest.mark.parametrize("spawner", ["task", "gather", "group"])
def test_a_collector_gets_the_other_signals_and_does_not_disturb_the_compensation(spawner: str) -> None:
    async def function(w: Workflow, _: Message) -> None:
        items: list[int] = []
        async with asyncio.TaskGroup() as group:
            spawn = {"task": asyncio.create_task, "gather": asyncio.gather, "group": group.create_task}[spawner]
            spawn(collect(w, items.append))
            await w.sleep(SECOND)
            own = (await w.receive("Go")).json()
            try:
                await w.sleep(HOUR)
            except Cancelled:
                await w.sleep(SECOND)
                w.set_status([own, items])
                raise

    host = start(function)
    for number in range(4):
        host.deliver("Go", json=number)
        host.advance(SECOND)
    host.cancel()
    host.advance(SECOND)
    assert (flow(host).phase, flow(host).status) == ("cancelled", [1, [0, 2, 3]])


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


@pytest.mark.parametrize("has_lost", [False, True])
def test_a_function_that_reads_a_queue_gets_signals_and_its_cancellation(has_lost: bool) -> None:
    async def function(w: Workflow, _: Message) -> object:
        queue: asyncio.Queue[int] = asyncio.Queue()
        collector = asyncio.create_task(collect(w, queue.put_nowait))
        if has_lost:
            await race(collector, w.sleep(0 * SECOND))
        items = []
        with suppress(Cancelled):
            while True:
                items.append(await queue.get())
        return items

    host = start(function)
    host.deliver("Go", json=1)
    host.cancel()
    assert flow(host).output == [1]


@pytest.mark.parametrize("wrapper", ["bare", "task"])
@pytest.mark.parametrize("then", [lambda sleep: sleep, lambda sleep: asyncio.wait([sleep])])
def test_a_cancellation_that_nothing_reads_is_raised_at_the_next_wait(wrapper: str, then: Callable[..., Any]) -> None:
    async def function(w: Workflow, _: Message) -> None:
        racers = [WRAPPERS[wrapper](it) for it in (w.sleep(HOUR), w.receive("Go"))]
        await asyncio.wait(racers, return_when=asyncio.FIRST_COMPLETED)
        await then(w.sleep(SECOND))
        await w.step("charge", lambda _: None)

    host = start(function)
    host.cancel()
    host.advance(SECOND)
    assert (flow(host).phase, flow(host).tries) == ("cancelled", [])


@pytest.mark.parametrize("wrapper", sorted(WRAPPERS.keys() - {"callback"}))
def test_a_cancellation_that_was_caught_is_not_raised_again(wrapper: str) -> None:
    async def function(w: Workflow, _: Message) -> None:
        try:
            await race(WRAPPERS[wrapper](w.sleep(HOUR)), WRAPPERS[wrapper](w.receive("Go")))
        except* Cancelled:
            await w.sleep(SECOND)
            w.set_status("compensated")

    host = start(function)
    host.cancel()
    host.advance(SECOND)
    assert (flow(host).phase, flow(host).status) == ("completed", "compensated")


def test_a_cancellation_that_a_background_task_passes_on_is_not_raised_again() -> None:
    async def function(w: Workflow, _: Message) -> str:
        stopped = asyncio.Event()

        async def watch() -> None:
            with suppress(Cancelled):
                await w.receive("Stop")
            stopped.set()

        watcher = asyncio.create_task(watch())
        await stopped.wait()
        await w.sleep(SECOND)
        await watcher
        return "compensated"

    host = start(function)
    host.cancel()
    host.advance(SECOND)
    assert flow(host).output == "compensated"


def test_each_task_of_a_group_finishes_its_compensation() -> None:
    async def function(w: Workflow, _: Message) -> None:
        async def book(name: str) -> None:
            try:
                await w.receive("Go")
            except Cancelled:
                await w.sleep(SECOND)
                await w.step(name, lambda _: None)
                raise

        async with asyncio.TaskGroup() as group:
            for part in (w.sleep(HOUR), book("hotel"), book("car")):
                group.create_task(part)

    host = start(function)
    host.cancel()
    host.advance(SECOND)
    assert (flow(host).phase, [it.name for it in flow(host).tries]) == ("cancelled", ["hotel", "car"])


@pytest.mark.parametrize("name", CASES)
def test_a_cancelled_workflow_runs_only_its_compensation(name: str) -> None:
    function, steps = CASES[name]
    host = start(function)
    host.cancel()
    host.advance(SECOND)
    assert (flow(host).phase, flow(host).status, flow(host).calls) == ("cancelled", steps, [])
    assert sorted(it.name for it in flow(host).tries if it.result == "done") == steps


def test_a_step_that_is_pending_after_asyncio_wait_continues() -> None:
    async def function(w: Workflow, _: Message) -> object:
        export = w.step("export", lambda _: 1 / (context.attempt() - 1))
        await race(export, w.sleep(SECOND / 2))
        await w.sleep(SECOND)
        return export.result()

    host = start(function)
    host.advance(HOUR)
    assert flow(host).output == 1


def test_a_reused_deadline_wins_against_a_later_signal() -> None:
    async def function(w: Workflow, _: Message) -> object:
        deadline = w.sleep(SECOND)
        taken = []
        while signal := await race(w.receive("Go"), deadline):
            taken.append(signal.json())
            await w.sleep(2 * SECOND)
        return taken

    host = start(function)
    host.deliver("Go", json=1)
    host.deliver("Go", json=2)
    host.advance(3 * SECOND)
    host.deliver("Go", json=3)
    host.advance(HOUR)
    assert flow(host).output == [1, 2]


@pytest.mark.parametrize(
    "use",
    [
        lambda w: w.scope(),
        lambda w: w.wait([w.receive("Go")]),
        lambda w: w.sleep(HOUR, cancellable=False),
        lambda w: w.receive("Go", cancellable=False),
    ],
)
def test_a_function_of_edition_2027_fails_with_the_remedy_even_if_it_is_caught(use: Any) -> None:
    async def function(w: Workflow, _: Message) -> None:
        with suppress(Exception):
            use(w)

    result = define(function).deliver("Flow")
    assert result.kind == "exception"
    assert 'Set edition = "2027"' in result.text
