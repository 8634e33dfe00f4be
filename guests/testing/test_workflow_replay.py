"""A workflow's function under asyncio and in replays. `run` copies this into a new project."""

import asyncio
import gc
import itertools
import os
import random
import secrets
import time
import uuid
from collections.abc import Callable
from datetime import UTC, datetime
from typing import Any

import httpx
import pytest
import requests
import sprag
from sprag import Message, http, log, sql, state
from sprag.testing import Response
from sprag.workflow import Operation, Workflow
from test_workflows import (
    HOUR,
    SECOND,
    define,
    empty_handler,  # noqa: F401 (a fixture)
    flow,
    raising,
    start,
)


def test_nested_joins_open_operations_in_the_order_in_which_they_are_written() -> None:
    async def function(w: Workflow, _: Message) -> object:
        async def step(name: str) -> str:
            return await w.step(name, lambda _: name)

        async def pair() -> object:
            return await asyncio.gather(step("a"), step("b"))

        return await asyncio.gather(pair(), step("c"))

    host = start(function)
    assert ([it.name for it in flow(host).tries], flow(host).output) == (["a", "b", "c"], [["a", "b"], "c"])


def test_the_cancelled_losers_of_a_wait_take_no_signal_and_get_no_further_try() -> None:
    async def function(w: Workflow, _: Message) -> object:
        async def receive() -> object:
            return await w.receive("Go")

        unstarted = asyncio.create_task(w.receive("Go"))
        unstarted.cancel()
        racers = [w.sleep(SECOND / 2), w.receive("Go"), asyncio.create_task(receive()), w.call("shipping", "Ship")]
        racers.append(w.step("flaky", raising(OSError())))
        await w.wait(racers)
        for loser in racers:
            loser.cancel()
        return (await w.receive("Go")).json()

    host = start(function)
    host.advance(HOUR)
    assert flow(host).calls[0].is_cancelled
    host.answer(flow(host).calls[0], "ignored")
    assert (flow(host).waiting_for, len(flow(host).tries)) == (["receive Go"], 1)
    host.deliver("Go", json=1)
    assert flow(host).output == 1


def test_sets_of_futures_have_the_same_order_in_every_replay() -> None:
    # Keeping the objects gives those of each replay other addresses.
    kept = []

    async def function(w: Workflow, _: Message) -> object:
        async def step(number: int) -> int:
            return await w.step(f"step {number}", lambda _: number)

        coroutines = [step(number) for number in range(6)]
        numbers = [await result for result in asyncio.as_completed(coroutines)]
        waits = [w.sleep(HOUR) for _ in range(4)] + [asyncio.gather(w.sleep(HOUR)) for _ in range(4)]
        waits += [asyncio.create_task(w.sleep(HOUR)) for _ in range(4)]
        kept.extend([*coroutines, *waits])
        failing = w.step("fail", raising(sprag.failed("declined", "no")))
        _, pending = await asyncio.wait([failing, *waits], return_when=asyncio.FIRST_EXCEPTION)
        for loser in pending:
            loser.cancel()
        await asyncio.gather(failing, *pending, return_exceptions=True)
        order = [waits.index(loser) for loser in pending]
        await w.step("compare", lambda *_: None, order)
        return numbers

    host = start(function, crash_in_steps=True)
    assert (flow(host).error, flow(host).output) == (None, list(range(6)))


def test_a_task_group_takes_operations_and_passes_on_their_failure_or_cancellation() -> None:
    async def function(w: Workflow, _: Message) -> None:
        async with asyncio.TaskGroup() as group:
            for _ in range(8):
                group.create_task(w.sleep(HOUR))
            group.create_task(w.call("shipping", "Ship"))

    failing = start(function, call=lambda _: sprag.failed("lost", "no"))
    assert flow(failing).error.kind == "lost"
    cancelled = start(function)
    cancelled.cancel()
    assert flow(cancelled).phase == "running"
    cancelled.answer(flow(cancelled).calls[0], "shipped")
    assert flow(cancelled).phase == "cancelled"


def test_a_step_has_timers_and_http_libraries_while_the_function_stands_still() -> None:
    async def function(w: Workflow, _: Message) -> object:
        ticks = []

        async def code(_: str) -> object:
            asyncio.get_running_loop().call_soon(ticks.append, "step")
            await asyncio.sleep(0.001)
            async with httpx.AsyncClient(verify=False) as client:
                return [(await client.get("http://api.test/")).json(), ticks]

        first = await w.step("async", code)
        await w.step("sync", lambda _: requests.get("http://api.test/missing").raise_for_status())
        return first

    def serve(request: Any) -> Response:
        return Response(404) if "missing" in request.url else Response(json=7)

    host = start(function, http=serve)
    assert ([it.result for it in flow(host).tries], flow(host).error.kind) == (["done", "failed"], "http-status")
    host.http = lambda _: Response()
    host.resubmit("Flow")
    assert flow(host).output == [7, ["step"]]


async def time_out(w: Workflow) -> None:
    async with asyncio.timeout(1):
        await w.receive("Go")


@pytest.mark.parametrize(
    "wait",
    [
        lambda _: asyncio.sleep(1),
        lambda _: time.sleep(1),
        lambda w: asyncio.wait_for(w.receive("Go"), 1),
        lambda w: asyncio.wait([w.receive("Go")], timeout=1),
        lambda _: asyncio.wait([asyncio.create_task(asyncio.sleep(1))]),
        time_out,
    ],
)
def test_other_timers_fail_and_name_the_alternative(wait: Callable[[Workflow], Any]) -> None:
    async def function(w: Workflow, _: Message) -> None:
        await asyncio.sleep(0)
        await wait(w)

    assert "w.sleep" in define(function).deliver("Flow").text


@pytest.mark.parametrize(
    "effect",
    [
        lambda: state.get("key"),
        lambda: sql.database("db").execute("DELETE"),
        lambda: http.get("https://api.test/"),
        lambda: requests.get("http://api.test/"),
        lambda: sprag.publish("out", "T"),
        lambda: sprag.set_timer("timer", SECOND, "T"),
    ],
)
def test_an_effect_outside_a_step_fails_even_if_it_is_caught(effect: Callable[[], object]) -> None:
    async def function(w: Workflow, _: Message) -> None:
        await w.step("first", lambda _: None)
        with pytest.raises(BaseException, match="w.step"):
            effect()

    assert flow(start(function, http=lambda _: Response(), sql=lambda _: 1)).error.kind == "needs-step"


def test_clocks_and_random_numbers_repeat_whatever_the_steps_draw() -> None:
    async def function(w: Workflow, _: Message) -> object:
        await w.sleep(SECOND)
        in_step = await w.step("draw", lambda _: [random.random(), str(uuid.uuid4())])
        values = [random.random(), str(uuid.uuid4()), random.getrandbits(32), str(datetime.now(UTC)), time.monotonic()]
        recorded = await w.step("record", lambda _: values)
        await w.sleep(SECOND)
        return [recorded == values, in_step[0] != values[0], values[3]]

    generator = random.getstate()
    host = start(function)
    host.advance(HOUR)
    assert flow(host).output == [True, True, "2030-01-01 00:00:01+00:00"]
    assert random.getstate() == generator


@pytest.mark.parametrize("draw", [lambda: os.urandom(4).hex(), secrets.token_hex, random.SystemRandom().random])
def test_random_bytes_need_a_step(draw: Callable[[], object]) -> None:
    async def function(w: Workflow, _: Message) -> object:
        await w.step("draw", lambda _: draw())
        w.set_status("drawn")
        await w.sleep(SECOND)
        return draw()

    host = start(function)
    host.advance(HOUR)
    assert (flow(host).status, flow(host).error.kind) == ("drawn", "needs-step")


def test_a_replay_that_does_not_fit_is_reported() -> None:
    replays = itertools.count()

    async def function(w: Workflow, _: Message) -> None:
        await w.step(f"pay {next(replays)}", lambda _: None)

    error = flow(start(function)).error
    assert error.kind == "nondeterministic"
    assert "`step pay 0`" in error.text and "`step pay 1`" in error.text


def test_a_stopped_function_has_no_effects_and_a_replay_does_not_log() -> None:
    async def function(w: Workflow, _: Message) -> None:
        log.info("started")
        try:
            await w.receive("Go")
        finally:
            log.info("cleaning up")
            await w.step("clean up", lambda _: sprag.publish("out", "Cleaned"))

    host = define(function)
    assert [line.text for line in host.deliver("Flow").logs] == ["started"]
    assert flow(host).tries == []
    run = host.deliver("Go")
    assert ([line.text for line in run.logs], len(run.published)) == (["cleaning up"], 1)


def test_finished_operations_are_freed() -> None:
    async def function(w: Workflow, _: Message) -> int:
        for _ in range(200):
            await asyncio.gather(asyncio.create_task(w.sleep(0 * SECOND)))
            w.step("cancelled", lambda _: None).cancel()
        await w.sleep(0 * SECOND)
        gc.collect()
        return sum(isinstance(it, Operation) and it.get_loop() is asyncio.get_running_loop() for it in gc.get_objects())

    # The last sleep, and the outcome of the workflow's scope.
    assert flow(start(function)).output <= 2
