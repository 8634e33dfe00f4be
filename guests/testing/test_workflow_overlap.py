"""Overlapping steps, their limits and progress, and long-lived instances. `run` copies this into a new project."""

import asyncio
import gc
import random
import urllib.request
import uuid
from contextlib import suppress
from datetime import timedelta
from functools import partial
from typing import Any

import pytest
import sprag
from sprag import Failure, Message, context, log, state
from sprag.testing import Response
from sprag.workflow import StepProgress, Workflow
from test_workflows import HOUR, define, empty_handler, error_of, flow, raising, start  # noqa: F401 (a fixture)


def count(_key: str, name: str) -> str:
    state.set_json(name, state.get_json(name, 0) + 1)
    return name


async def with_gather(steps: list[Any]) -> None:
    await asyncio.gather(*steps)


async def with_task_group(steps: list[Any]) -> None:
    async with asyncio.TaskGroup() as group:
        for step in steps:
            group.create_task(step)


async def with_wait(steps: list[Any]) -> None:
    done, _ = await asyncio.wait(steps, return_when=asyncio.FIRST_EXCEPTION)
    for step in done:
        step.result()


async def with_as_completed(steps: list[Any]) -> None:
    for step in asyncio.as_completed(steps):
        await step


async def with_wait_for(steps: list[Any]) -> None:
    await asyncio.wait_for(asyncio.gather(*steps), None)


@pytest.mark.parametrize("join", [with_gather, with_task_group, with_wait, with_as_completed, with_wait_for])
def test_a_failure_follows_the_results_of_begun_steps(join: Any) -> None:
    async def function(w: Workflow, _: Message) -> Any:
        steps = [w.step("charge", raising(sprag.failed("declined", "no"))), w.step("reserve", count, "reserved")]
        with pytest.raises((Failure, ExceptionGroup)):
            await join(steps)
        return steps[1].result()

    host = start(function, crash_in_steps=True)
    assert (flow(host).output, host.state.get_json("reserved")) == ("reserved", 1)


@pytest.mark.parametrize("cancellable", [False, True])
@pytest.mark.parametrize("first", [lambda w, steps: w.wait(steps), lambda _, steps: next(asyncio.as_completed(steps))])
def test_the_end_lets_a_running_try_commit(first: Any, cancellable: bool) -> None:
    async def function(w: Workflow, _: Message) -> Any:
        return await first(w, [w.step("a", count, "a"), w.step("b", count, "b", cancellable=cancellable)])

    host = start(function)
    assert (flow(host).output, host.state.get_json("b")) == ("a", 1)


def test_a_task_group_that_aborts_lets_begun_steps_commit_once() -> None:
    has_bug = True

    async def book(w: Workflow, name: str) -> None:
        await w.step("book", count, name)
        assert not has_bug

    async def function(w: Workflow, _: Message) -> None:
        await with_task_group([book(w, name) for name in "abc"])

    host = start(function)
    assert (flow(host).phase, sorted(host.state)) == ("failed", ["a", "b", "c"])
    has_bug = False
    host.resubmit("Flow")
    assert (flow(host).phase, len(flow(host).tries)) == ("completed", 3)


async def limit_inside_tasks(jobs: list[Any]) -> None:
    slots = asyncio.Semaphore(2)

    async def run(job: Any) -> None:
        async with slots:
            await job()

    await asyncio.gather(*map(run, jobs))


async def limit_with_workers(jobs: list[Any]) -> None:
    async def work() -> None:
        while jobs:
            await jobs.pop(0)()

    await with_task_group([work(), work()])


async def limit_before_tasks(jobs: list[Any]) -> None:
    slots = asyncio.Semaphore(2)
    async with asyncio.TaskGroup() as group:
        for job in jobs:
            await slots.acquire()
            group.create_task(job()).add_done_callback(lambda _: slots.release())


async def limit_with_queue(jobs: list[Any]) -> None:
    queue: asyncio.Queue[Any] = asyncio.Queue()

    async def work() -> None:
        while job := await queue.get():
            await job()
            queue.task_done()

    for job in jobs:
        queue.put_nowait(job)
    workers = [asyncio.create_task(work()) for _ in range(2)]
    await queue.join()
    for worker in workers:
        worker.cancel()


def fail_on_a(key: str, name: str) -> str:
    if name == "a":
        raise sprag.failed("declined", "no")
    return count(key, name)


@pytest.mark.parametrize("pool", [limit_inside_tasks, limit_with_workers, limit_before_tasks, limit_with_queue])
def test_a_pool_that_catches_a_failure_runs_each_job_once(pool: Any) -> None:
    async def function(w: Workflow, _: Message) -> list[str]:
        ended = []

        async def job(name: str) -> None:
            with suppress(Failure):
                await w.step("job", fail_on_a, name)
            ended.append(name)

        await pool([partial(job, name) for name in "abcde"])
        return ended

    host = start(function)
    assert sorted(flow(host).output) == list("abcde")
    assert host.state == dict.fromkeys("bcde", b"1")


@pytest.mark.parametrize("join", [with_gather, with_task_group, with_wait, with_as_completed])
@pytest.mark.parametrize("waits", [False, True])
def test_no_step_of_a_failed_join_in_a_scope_begins_beside_the_compensation(join: Any, waits: bool) -> None:
    async def branch(w: Workflow) -> None:
        await w.step("reserve", str)
        await w.step("charge", str)

    async def function(w: Workflow, _: Message) -> None:
        with pytest.raises((Failure, ExceptionGroup)):
            async with w.scope() as w:
                failing = w.step("ship", fail_on_a, "a")
                await join([failing, asyncio.create_task(branch(w)) if join is with_wait else branch(w)])
        log.info("compensating")
        await w.step("release", str)
        await w.step("notify", str)
        if waits:
            await w.sleep(HOUR)

    host = define(function)
    assert host.deliver("Flow").logs == [("info", "compensating")]
    assert [it.name for it in flow(host).tries] == ["ship", "reserve", "release", "notify"]


def test_a_failed_pool_in_a_scope_begins_no_job_beside_the_compensation() -> None:
    async def function(w: Workflow, _: Message) -> None:
        with pytest.raises(Failure):
            async with w.scope() as w:
                await limit_inside_tasks([partial(w.step, name, fail_on_a, name) for name in "abcde"])
        await w.step("undo", str)

    assert [it.name for it in flow(start(function)).tries] == ["a", "b", "undo"]


async def send_mail(w: Workflow) -> None:
    await w.step("mail", str)


@pytest.mark.parametrize(
    ("last", "names"),
    [
        (lambda w: w.step("mail", str), "`step mail`"),
        (lambda w: asyncio.gather(w.step("mail", str), w.step("text", str)), "`step mail`, `step text`"),
        (lambda w: asyncio.create_task(send_mail(w)), "`step mail`"),
        (lambda w: w.step("mail", str).cancel(), None),
        (lambda w: asyncio.create_task(send_mail(w)).cancel(), None),
    ],
)
def test_a_missing_await_before_the_end_fails(last: Any, names: str | None) -> None:
    async def function(w: Workflow, _: Message) -> None:
        payment = w.step("pay", str)
        w.step("audit", str)
        await payment
        last(w)

    host = define(function)
    host.deliver("Flow")
    assert flow(host).phase == ("failed" if names else "completed")
    assert not names or f"the workflow has returned before {names} could begin" in flow(host).error.text
    assert [it.name for it in flow(host).tries] == ["pay", "audit"]


def test_each_try_reports_progress_until_the_last_attempt() -> None:
    async def function(w: Workflow, _: Message) -> None:
        def ask(_key: str) -> None:
            w.report_progress({"try": context.attempt()})
            raise OSError("down")

        await w.step("ask", ask, max_attempts=2, timeout=HOUR)

    host = start(function)
    host.advance(HOUR)
    assert error_of(host).text == "step ask: gave up at try 2: OSError: down"
    assert flow(host).reports == [StepProgress("ask", 1, {"try": 1}), StepProgress("ask", 2, {"try": 2})]
    assert flow(host).uncommitted == []


@pytest.mark.parametrize(
    ("mistake", "text"),
    [
        (lambda w: w.report_progress(1), "outside a step"),
        (lambda w: w.step("a", str, max_attempts=0), "greater than zero"),
        (lambda w: w.step("a", str, timeout=timedelta(0)), "greater than zero"),
        (lambda w: w.step("a", str, timeout=30), "a timedelta"),
    ],
)
def test_misuse_is_reported(mistake: Any, text: str) -> None:
    assert text in define(lambda w, _: mistake(w)).deliver("Flow").text


@pytest.mark.parametrize(
    ("status", "headers", "result"),
    [
        (400, {}, "failed"),
        (404, {}, "failed"),
        *((status, {}, "transient") for status in (401, 408, 409, 425, 429, 503)),
        (403, {"Retry-After": "7"}, "transient"),
        (400, {"X-Should-Retry": "true"}, "transient"),
    ],
)
def test_only_a_permanent_status_ends_a_step(status: int, headers: dict[str, str], result: str) -> None:
    async def function(w: Workflow, _: Message) -> None:
        await w.step("ask", lambda _: urllib.request.urlopen("http://api.example.com/ask"))

    host = start(function, http=lambda _: Response(status, headers=headers))
    assert [it.result for it in flow(host).tries] == [result]


@pytest.mark.parametrize(
    ("attributes", "details"),
    [
        ({"status_code": 402, "code": "card_declined"}, {"status": 402, "code": "card_declined"}),
        ({"response": {"ResponseMetadata": {"HTTPStatusCode": 400}, "Error": {"Code": "Throttling"}}}, None),
        ({"code": 404}, None),
    ],
)
def test_a_providers_error_keeps_its_status_and_code(attributes: dict[str, Any], details: Any) -> None:
    async def function(w: Workflow, _: Message) -> Any:
        try:
            await w.step("ask", raising(type("ProviderError", (Exception,), attributes)()), max_attempts=1)
        except Failure as failure:
            return [failure.kind, failure.details]

    assert flow(start(function)).output == ["http-status" if details else "gave-up", details]


def test_steps_change_neither_random_values_nor_task_names() -> None:
    async def draw(*_: object) -> list[object]:
        return [random.random(), str(uuid.uuid4()), asyncio.current_task().get_name()]

    async def function(w: Workflow, _: Message) -> Any:
        drawn = await asyncio.gather(w.step("a", draw), w.step("b", draw))
        own = await asyncio.create_task(draw())
        await w.step("compare", draw, own)
        return [len({values[index] for values in [*drawn, own]}) for index in (0, 1)]

    assert flow(start(function)).output == [3, 3]


def test_finished_operations_are_freed() -> None:
    async def function(w: Workflow, _: Message) -> int:
        stop = w.receive("Stop")
        for _round in range(100):
            loser = w.step("loser", str)
            loser.cancel()
            task = asyncio.create_task(with_task_group([with_gather([w.sleep(timedelta(0))])]))
            await w.wait([stop, task])
        gc.collect()
        return sum(isinstance(it, asyncio.Future) and it.get_loop() is stop.get_loop() for it in gc.get_objects())

    assert flow(start(function)).output < 10
