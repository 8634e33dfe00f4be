"""Scopes, waits and asyncio's tasks. `run` copies this into a new project.

A try takes no time here, so a call that is answered late stands in for a running step.
"""

import asyncio
import os
from collections.abc import Callable
from contextlib import suppress
from typing import Any

import pytest
import sprag
from sprag import Failure, Message, state
from sprag.testing import TestHost
from sprag.workflow import Cancelled, TimedOut, Workflow
from test_workflows import HOUR, SECOND, define, empty_handler, flow, raising, start  # noqa: F401 (a fixture)

DECLINE = raising(sprag.failed("declined", "no"))


def nothing(_key: str) -> None:
    pass


def steps(host: TestHost) -> list[str]:
    return [it.name for it in flow(host).tries]


async def group(*awaitables: Any) -> None:
    async with asyncio.TaskGroup() as tasks:
        for awaitable in awaitables:
            tasks.create_task(awaitable)


@pytest.mark.parametrize("join", [asyncio.gather, group])
@pytest.mark.parametrize("has_scope", [False, True])
def test_three_branches_give_three_refunds(join: Callable[..., Any], has_scope: bool) -> None:
    async def refund(w: Workflow, number: int, cancellable: bool) -> None:
        await w.step(f"void {number}", nothing, cancellable=cancellable)
        await w.sleep(number * SECOND, cancellable=cancellable)
        await w.step(f"refund {number}", nothing, cancellable=cancellable)

    async def branch(w: Workflow, number: int) -> None:
        try:
            await w.receive("Go")
        except Cancelled:
            if has_scope:
                async with w.scope(cancellable=False) as w:
                    await asyncio.gather(refund(w, number, True))
            else:
                await refund(w, number, False)
            raise

    async def function(w: Workflow, _: Message) -> None:
        # The first branch ends at once, so a task group cancels the others before they get their own `Cancelled`.
        await join(w.receive("Stop"), *(branch(w, number) for number in (1, 2, 3)))

    host = start(function)
    host.cancel()
    host.advance(HOUR)
    assert flow(host).phase == "cancelled"
    assert sorted(steps(host)) == [f"{name} {number}" for name in ("refund", "void") for number in (1, 2, 3)]


def test_a_failure_in_a_task_group_cancels_its_block_and_its_other_tasks() -> None:
    async def function(w: Workflow, _: Message) -> object:
        try:
            async with asyncio.TaskGroup() as tasks:
                approval = tasks.create_task(w.receive("Go"))
                tasks.create_task(w.step("charge", DECLINE))
                await w.receive("Stop")
        except* Failure:
            await w.step("apologise", nothing)
        return approval.cancelled()

    host = start(function)
    assert (flow(host).output, steps(host)) == (True, ["charge", "apologise"])


@pytest.mark.parametrize("uncancels", [False, True])
def test_a_result_comes_first_and_the_cancellation_stays_until_uncancel(uncancels: bool) -> None:
    seen = []

    async def ship(w: Workflow) -> None:
        seen[:] = [await w.call("shipping", "Book")]
        if uncancels:
            asyncio.current_task().uncancel()
        for name in ("charge", "mail"):
            with suppress(asyncio.CancelledError):
                await w.step(name, nothing)

    async def function(w: Workflow, _: Message) -> object:
        task = asyncio.create_task(ship(w))
        await w.receive("Stop")
        task.cancel()
        await asyncio.wait([task])
        return seen

    host = start(function)
    host.deliver("Stop")
    assert flow(host).waiting_for == ["call Book at shipping"]
    host.answer(flow(host).calls[0], "booked")
    assert (flow(host).output, steps(host)) == (["booked"], ["charge", "mail"] if uncancels else [])


@pytest.mark.parametrize("has_scope", [False, True])
def test_a_cancelled_worker_finishes_its_shielded_job_and_stops_at_its_queue(has_scope: bool) -> None:
    async def work(w: Workflow, queue: asyncio.Queue[None]) -> None:
        if has_scope:
            async with w.scope(cancellable=False) as w:
                await w.sleep(SECOND)
        else:
            await w.sleep(SECOND, cancellable=False)
        w.set_status("finished")
        await queue.get()

    async def function(w: Workflow, _: Message) -> object:
        worker = asyncio.create_task(work(w, asyncio.Queue()))
        await asyncio.sleep(0)
        worker.cancel()
        await asyncio.wait([worker])
        return worker.cancelled()

    host = start(function)
    host.advance(SECOND)
    assert (flow(host).status, flow(host).output) == ("finished", True)


def test_a_task_group_inside_a_shielded_scope_still_cancels_its_block() -> None:
    async def compensate(w: Workflow) -> None:
        try:
            await w.receive("Go")
        finally:
            async with w.scope(cancellable=False) as w:
                try:
                    async with asyncio.TaskGroup() as tasks:
                        tasks.create_task(w.step("refund", DECLINE))
                        await w.receive("Go")
                except* Failure:
                    await w.step("escalate", nothing)

    async def function(w: Workflow, _: Message) -> object:
        task = asyncio.create_task(compensate(w))
        await w.receive("Stop")
        task.cancel()
        await asyncio.wait([task])
        return task.cancelled()

    host = start(function)
    host.deliver("Stop")
    assert (flow(host).output, steps(host)) == (True, ["refund", "escalate"])


def test_a_cancelled_receive_takes_no_signal() -> None:
    async def function(w: Workflow, _: Message) -> object:
        first = w.receive("Go")
        first.cancel()
        return [(await w.receive("Go")).json(), first.cancelled()]

    host = start(function)
    host.deliver("Go", json=1)
    assert flow(host).output == [1, True]


@pytest.mark.parametrize("join", [asyncio.gather, group])
def test_after_a_timeout_w_is_the_enclosing_scope_again(join: Callable[..., Any]) -> None:
    async def remind(w: Workflow) -> None:
        await w.step("remind", nothing)

    async def function(w: Workflow, _: Message) -> None:
        while True:
            try:
                async with w.scope(timeout=HOUR) as w, w.scope() as w:
                    await join(w.receive("Go"), w.receive("Stop"))
            except TimedOut:
                await join(remind(w))

    host = start(function)
    host.advance(2.5 * HOUR)
    host.cancel()
    assert (flow(host).phase, steps(host)) == ("cancelled", ["remind", "remind"])


def test_a_task_that_outlives_its_scope_stays_cancelled() -> None:
    async def charge(w: Workflow, ready: asyncio.Event) -> None:
        await ready.wait()
        await w.step("charge", nothing)

    async def function(w: Workflow, _: Message) -> object:
        ready = asyncio.Event()
        async with w.scope() as w:
            task = asyncio.create_task(charge(w, ready))
        ready.set()
        await w.step("next", nothing)
        await asyncio.wait([task])
        return isinstance(task.exception(), Cancelled)

    host = start(function)
    assert (flow(host).output, steps(host)) == (True, ["next"])


def test_an_uncaught_timeout_has_its_kind() -> None:
    async def function(w: Workflow, _: Message) -> None:
        async with w.scope(timeout=SECOND) as w:
            await w.receive("Go")

    host = start(function)
    host.advance(SECOND)
    assert flow(host).error.kind == "timed-out"
    assert issubclass(TimedOut, TimeoutError)
    assert not issubclass(TimedOut, Cancelled)


def test_a_wait_tells_a_result_of_none_from_its_timeout() -> None:
    async def function(w: Workflow, _: Message) -> object:
        shipped = w.step("ship", nothing)
        in_time = [await w.wait([shipped], timeout=SECOND) for _ in range(2)]
        return [*in_time, await w.wait([w.sleep(HOUR)], timeout=SECOND), await w.wait([w.sleep(SECOND)])]

    host = start(function)
    host.advance(2 * SECOND)
    assert flow(host).output == [True, True, None, None]


def test_a_wait_cancels_nothing_and_drops_its_timer() -> None:
    async def function(w: Workflow, _: Message) -> object:
        signals = [w.receive("Go"), w.receive("Stop")]
        values = [await w.wait(signals, timeout=SECOND), (await w.wait(signals, timeout=HOUR)).json()]
        return [*values, (await signals[0]).json(), (await w.wait(signals)).json()]

    host = start(function)
    host.advance(SECOND)
    host.deliver("Stop", json="stop")
    assert flow(host).waiting_for == ["receive Go"]
    host.deliver("Go", json="go")
    assert flow(host).output == [None, "stop", "go", "go"]


async def in_task(w: Workflow) -> None:
    await w.step("charge", DECLINE)


@pytest.mark.parametrize("is_stuck", [False, True])
@pytest.mark.parametrize(
    "begin",
    [
        lambda w: w.step("charge", DECLINE),
        lambda w: asyncio.create_task(in_task(w)),
        lambda w: asyncio.gather(in_task(w)),
        lambda w: w.wait([in_task(w)]),
    ],
)
def test_a_failure_that_no_code_reads_fails_the_workflow(begin: Callable[[Workflow], Any], is_stuck: bool) -> None:
    async def function(w: Workflow, _: Message) -> None:
        begin(w)
        await w.receive("Go")
        if is_stuck:
            await asyncio.Event().wait()

    host = start(function)
    assert flow(host).error is None
    host.deliver("Go")
    assert flow(host).error.kind == "declined"


def test_a_failure_can_be_read_later_and_a_join_raises_only_one() -> None:
    async def function(w: Workflow, _: Message) -> str:
        charge = w.step("charge", DECLINE)
        with suppress(Failure):
            await asyncio.gather(in_task(w), in_task(w))
        await w.sleep(SECOND)
        with suppress(Failure):
            await charge
        return "done"

    host = start(function)
    host.advance(SECOND)
    assert flow(host).output == "done"


def test_a_late_failure_that_its_scope_raises_can_be_caught() -> None:
    async def function(w: Workflow, _: Message) -> int:
        with pytest.raises(Failure):
            async with w.scope() as w:
                w.step("refund", DECLINE, cancellable=False)
        return 1

    assert flow(start(function)).output == 1


@pytest.mark.parametrize(("timeout", "warnings"), [(SECOND, 1), (HOUR, 0)])
def test_a_failure_after_a_wait_is_logged_unless_a_later_wait_raises_it(timeout: Any, warnings: int) -> None:
    async def charge(w: Workflow) -> None:
        await w.receive("Go")
        raise ValueError("late")

    async def function(w: Workflow, _: Message) -> int:
        task = asyncio.create_task(charge(w))
        await w.wait([task], timeout=SECOND)
        with suppress(ValueError):
            await w.wait([task], timeout=timeout)
        await w.receive("Stop")
        return 1

    host = start(function)
    host.advance(2 * SECOND)
    logs = [line.text for line in host.deliver("Go").logs]
    assert logs == ["an awaitable has failed after its wait had ended: ValueError('late')"] * warnings
    host.deliver("Stop")
    assert flow(host).output == 1


def test_a_wait_that_ends_at_once_handles_the_other_failures() -> None:
    async def function(w: Workflow, _: Message) -> object:
        steps = [w.step("first", lambda _: 1), w.step("charge", DECLINE)]
        await asyncio.wait(steps)
        return await w.wait(steps)

    assert flow(start(function)).output == 1


def test_a_long_argument_does_not_depend_on_the_environment() -> None:
    async def function(w: Workflow, _: Message) -> int:
        certificate = await w.step("read", lambda _: os.environ["CERTIFICATE"])
        await w.step("use", lambda *_: None, certificate)
        await w.receive("Go")
        return await w.step("count", lambda _: len(certificate))

    host = start(function, env={"CERTIFICATE": "x" * 300})
    host.env["CERTIFICATE"] = "rotated"
    host.deliver("Go")
    assert flow(host).output == 300


def test_a_leaked_cancelled_error_is_a_failure() -> None:
    async def function(w: Workflow, _: Message) -> None:
        approval = w.receive("Go")
        approval.cancel()
        await approval

    assert define(function).deliver("Flow").kind == "exception"


@pytest.mark.parametrize(
    ("wait", "remedy"),
    [
        (lambda w: asyncio.wait([w.receive("Go")], return_when=asyncio.FIRST_COMPLETED), "w.wait(awaitables"),
        (lambda _: asyncio.sleep(1), "w.sleep"),
        (lambda w: asyncio.wait_for(w.receive("Go"), 1), "w.scope(timeout"),
        (lambda _: asyncio.timeout(1).__aenter__(), "w.scope(timeout"),
    ],
)
def test_races_and_timers_fail_even_if_they_are_caught(wait: Callable[[Workflow], Any], remedy: str) -> None:
    async def function(w: Workflow, _: Message) -> None:
        with suppress(BaseException):
            await wait(w)

    result = define(function).deliver("Flow")
    assert result.kind == "exception"
    assert remedy in result.text


def test_a_step_can_race_and_has_the_session() -> None:
    async def race(_key: str) -> None:
        tasks = [asyncio.create_task(asyncio.sleep(0, "first"))]
        done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        state.session.set_json("winner", done.pop().result())

    host = define(lambda w, _: w.step("race", race))
    host.deliver("Flow", session_id="s")
    assert host.state.session("s").get_json("winner") == "first"


def test_a_step_sees_variables_as_they_were_at_the_next_wait_and_changes_none() -> None:
    async def function(w: Workflow, _: Message) -> object:
        seen = await asyncio.gather(*[w.step("read", lambda _: number) for number in (1, 2)])  # noqa: B023
        await w.step("append", lambda _: seen.append(3))
        return seen

    assert flow(start(function)).output == [2, 2]
