"""Steps, waits, cancellation and results of workflows, on the test host. `run` copies this into a new project."""

import asyncio
import time
from collections.abc import Callable, Iterator
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from typing import Any

import pytest
import sprag
from sprag import Failure, Message, context, http, sql, state
from sprag.testing import NO_ANSWER, Response, TestHost, WorkflowState
from sprag.workflow import Cancelled, Problem, Workflow, workflow, workflow_progress

NOW = datetime(2030, 1, 1, tzinfo=UTC)
SECOND = timedelta(seconds=1)
HOUR = timedelta(hours=1)


@pytest.fixture(autouse=True)
def empty_handler() -> Iterator[None]:
    functions = dict(sprag._functions)
    sprag._functions.clear()
    yield
    sprag._workflows.clear()
    sprag._functions.clear()
    sprag._functions.update(functions)


def define(function: Callable[..., Any], **options: Any) -> TestHost:
    workflow("Flow", receives=["Go", "Stop"])(function)
    return TestHost(sprag, now=NOW, **options)


def start(function: Callable[..., Any], **options: Any) -> TestHost:
    host = define(function, **options)
    result = host.deliver("Flow")
    assert result.result == "done", result.text
    return host


def flow(host: TestHost) -> WorkflowState:
    found = host.workflow("Flow")
    assert found
    return found


def error_of(host: TestHost) -> Problem:
    """Without the id of the failed event, which ends the text."""
    error = flow(host).error
    return Problem(error.kind, error.text.rpartition(" (event ")[0])


def raising(error: BaseException) -> Callable[[str], None]:
    def code(_: str) -> None:
        raise error

    return code


def try_seconds(host: TestHost) -> list[int]:
    return [(it.at - NOW) // SECOND for it in flow(host).tries]


@pytest.mark.parametrize("crashes", [False, True])
def test_a_step_commits_its_effects_once(crashes: bool) -> None:
    def charge(key: str) -> object:
        http.post("https://pay.test/", headers={"Idempotency-Key": key})
        state.set_json("count", state.get_json("count", 0) + 1)
        sql.database("db").execute("INSERT")
        sprag.publish("out", "Charged")
        return (Decimal("1.10"), 2**70)

    async def function(w: Workflow, _: Message) -> object:
        return [await w.step("charge", charge) for _ in range(2)]

    host = define(function, http=lambda _: Response(), sql=lambda _: 1, crash_in_steps=crashes)
    run = host.deliver("Flow")
    assert (flow(host).phase, flow(host).output) == ("completed", [["1.10", 2**70]] * 2)
    assert (host.state.get_json("count"), len(run.statements)) == (2, 2)
    assert len({message.message_id for message in run.published}) == len(run.published) == 2
    keys = [request.headers["idempotency-key"] for request in run.requests]
    assert keys[0] != keys[-1]
    assert keys == ([keys[0]] * 2 + [keys[-1]] * 2 if crashes else [keys[0], keys[-1]])


def test_an_error_is_retried_with_backoff_and_leaves_no_effects() -> None:
    def code(_: str) -> int:
        state.set(f"try {context.attempt()}", "")
        if context.delivery_count() < 8:
            raise KeyError("flaky")
        return context.attempt()

    host = start(lambda w, _: w.step("flaky", code))
    assert flow(host).waiting_for == ["step flaky"]
    runs = host.advance(HOUR)
    assert try_seconds(host) == [0, 1, 3, 7, 15, 31, 61, 91]
    assert (flow(host).output, list(host.state), flow(host).tries[0].text) == (8, ["try 8"], "KeyError: 'flaky'")
    assert "Traceback" in runs[0].logs[0].text


def test_retry_after_lengthens_the_wait_until_the_step_gives_up() -> None:
    def code(_: str) -> None:
        http.get("https://pay.test/").success()

    def function(w: Workflow, _: Message) -> object:
        return w.step("pay", code, give_up_after=10 * SECOND)

    host = start(function, http=lambda _: Response(503, {"Retry-After": "7"}))
    assert host.advance(HOUR)[-1].kind == "gave-up"
    assert try_seconds(host) == [0, 7, 10]


@pytest.mark.parametrize(
    ("code", "kind"),
    [
        (raising(sprag.failed("declined", "no")), "declined"),
        (raising(sprag.dead_letter("invalid", "no")), "invalid"),
        (raising(ExceptionGroup("tasks", [sprag.failed("declined", "no")])), "declined"),
        (lambda _: object(), "bad-result"),
        (lambda _: float("nan"), "bad-result"),
        (lambda _: sprag.discard("no"), "bad-result"),
    ],
)
def test_the_function_can_catch_the_failure_of_a_step(code: Callable[[str], object], kind: str) -> None:
    async def function(w: Workflow, _: Message) -> object:
        try:
            return await w.step("pay", code)
        except Failure as failure:
            return failure.kind

    assert flow(start(function)).output == kind


def test_a_resubmission_continues_at_the_uncaught_failure() -> None:
    async def function(w: Workflow, _: Message) -> object:
        await w.step("first", lambda _: None)
        return await w.step("second", lambda _: state.get_json("fixed") or sprag.failed("broken", "no"))

    host = start(function)
    assert (flow(host).phase, error_of(host)) == ("failed", Problem("broken", "step second: no"))
    host.state.set_json("fixed", 7)
    host.resubmit("Flow")
    assert (flow(host).output, [it.name for it in flow(host).tries]) == (7, ["first", "second", "second"])


def test_a_step_is_recorded_even_if_the_function_then_fails() -> None:
    divisor = 0

    async def function(w: Workflow, _: Message) -> float:
        return await w.step("write", lambda _: state.set("a", "") or 6) / divisor

    host = start(function)
    assert (flow(host).phase, list(host.state)) == ("failed", ["a"])
    divisor = 2
    host.resubmit("Flow")
    assert (flow(host).output, len(flow(host).tries)) == (3, 1)


def test_a_step_cannot_use_the_workflow_even_if_it_catches_the_error() -> None:
    async def function(w: Workflow, _: Message) -> object:
        def hide(_: str) -> None:
            with pytest.raises(Failure):
                w.set_status(1)

        sleep = w.sleep(HOUR)
        codes = [hide, lambda _: w.sleep(SECOND), lambda _: sleep, lambda _: sleep.cancel()]
        errors = await asyncio.gather(*(w.step("nested", code) for code in codes), return_exceptions=True)
        return [error.kind for error in errors]

    assert flow(start(function)).output == ["nested-operation"] * 4


def test_signals_are_kept_in_order_and_a_receive_times_out() -> None:
    async def function(w: Workflow, _: Message) -> object:
        began = time.time()
        await w.sleep(SECOND)
        values = []
        while signal := await w.receive(["Go", "Stop"], timeout=HOUR):
            values.append(signal.json())
        return [values, time.time() - began]

    host = define(function)
    host.deliver("Stop", json="before the start")
    assert host.workflow("Flow") is None
    host.deliver("Flow")
    host.deliver("Go", json="early")
    host.deliver("Go", json="another session", session_id="other")
    host.advance(2 * SECOND)
    assert flow(host).waiting_for == ["receive Go or Stop"]
    host.deliver("Go", json="awaited")
    host.advance(2 * HOUR)
    assert flow(host).output == [["before the start", "early", "awaited"], 3602]


def test_a_refused_signal_becomes_a_dead_letter() -> None:
    async def function(w: Workflow, _: Message) -> object:
        return (await w.receive("Go")).json()

    host = start(function)
    host.deliver("Go", body="{")
    assert (flow(host).phase, [it.text() for it in flow(host).dead_letters]) == ("running", ["{"])
    host.deliver("Go", json=1)
    assert flow(host).output == 1


def test_calls_return_json_bytes_or_nothing_and_can_fail_or_wait() -> None:
    replies = {"Json": {"a": 1}, "Bytes": b"\xff", "Empty": None, "Fail": sprag.failed("lost", "no"), "Late": NO_ANSWER}

    async def function(w: Workflow, _: Message) -> object:
        calls = [w.call("shipping", name, json=[name], session_id="p-1") for name in replies]
        return [repr(value) for value in await asyncio.gather(*calls, return_exceptions=True)]

    host = start(function, call=lambda call: replies[call.event_type])
    late = flow(host).calls[-1]
    assert (flow(host).waiting_for, late.json(), late.session_id) == (["call Late at shipping"], ["Late"], "p-1")
    host.answer(late, 5)
    assert flow(host).output == ["{'a': 1}", "b'\\xff'", "None", "Failure('no')", "5"]


def test_a_resubmission_repeats_a_failed_call() -> None:
    host = start(lambda w, _: w.call("shipping", "Ship"), call=lambda _: sprag.failed("lost", "no"))
    assert error_of(host) == Problem("lost", "call Ship at shipping: no")
    host.call = lambda _: "shipped"
    host.resubmit("Flow")
    assert (flow(host).output, len(flow(host).calls)) == ("shipped", 2)


def test_a_resubmission_repeats_all_failures_that_have_caused_the_error() -> None:
    async def function(w: Workflow, _: Message) -> object:
        step = w.step("pay", lambda _: state.get_json("paid") or sprag.failed("declined", "no funds"))
        results = await asyncio.gather(step, w.call("shipping", "Ship"), w.sleep(SECOND), return_exceptions=True)
        if failures := [result for result in results if isinstance(result, Failure)]:
            raise sprag.failed("incomplete", "2 of 3 failed") from ExceptionGroup("failures", failures)
        return results

    host = start(function, call=lambda _: sprag.failed("lost", "no parcel"))
    assert host.advance(SECOND)[-1].kind == "incomplete"
    host.state.set_json("paid", 7)
    host.call = lambda _: "shipped"
    host.resubmit("Flow")
    assert flow(host).output == [7, "shipped", None]


def test_a_resubmission_leaves_a_tolerated_failure_alone_that_has_the_same_text() -> None:
    def pay(_: str) -> object:
        return state.get_json("paid") or sprag.failed("declined", "no funds")

    async def function(w: Workflow, _: Message) -> object:
        operations = [w.step("tip", pay), w.step("pay", pay), w.sleep(SECOND)]
        tipped, paid, _slept = await asyncio.gather(*operations, return_exceptions=True)
        if isinstance(paid, Failure):
            raise ExceptionGroup("unpaid", [paid])
        return [isinstance(tipped, Failure), paid]

    host = start(function)
    assert host.advance(SECOND)[-1].kind == "declined"
    host.state.set_json("paid", 7)
    host.resubmit("Flow")
    assert flow(host).output == [True, 7]


def test_a_cancellation_is_raised_at_all_open_and_later_operations_except_shielded_ones() -> None:
    async def function(w: Workflow, _: Message) -> object:
        waits = [w.sleep(HOUR), w.receive("Go"), w.step("flaky", raising(OSError()))]
        errors = await asyncio.gather(*waits, return_exceptions=True)
        errors += await asyncio.gather(w.sleep(SECOND), return_exceptions=True)
        await w.sleep(SECOND, cancellable=False)
        return [[error.reason for error in errors], await w.step("refund", lambda _: "refunded", cancellable=False)]

    host = start(function)
    assert host.cancel(workflow="Other").result == "discard"
    host.cancel(reason="why")
    assert host.cancel().result == "discard"
    assert host.deliver("Flow").reason == "still-running"
    host.advance(SECOND)
    assert flow(host).output == [["why"] * 4, "refunded"]


@pytest.mark.filterwarnings("ignore:workflow .* after it had received its cancellation")
def test_a_cancellation_passes_over_a_shielded_step_and_stops_the_next_step_and_call() -> None:
    async def function(w: Workflow, _: Message) -> None:
        await w.step("must", lambda _: 1 / (context.attempt() - 1), cancellable=False)
        with pytest.raises(Cancelled):
            await w.step("untried", lambda _: None)
        await w.call("shipping", "Ship")

    host = start(function)
    host.cancel()
    host.advance(SECOND)
    assert [it.result for it in flow(host).tries] == ["transient", "done"]
    assert (flow(host).phase, flow(host).calls) == ("cancelled", [])


@pytest.mark.parametrize(("reply", "status"), [(sprag.failed("cancelled", ""), None), ("shipped", "shipped")])
def test_a_sent_call_passes_the_cancellation_on_and_stays_open(reply: object, status: object) -> None:
    async def function(w: Workflow, _: Message) -> None:
        w.set_status(await w.call("shipping", "Ship"))
        await w.sleep(HOUR)

    host = start(function)
    host.cancel()
    assert (flow(host).phase, flow(host).calls[0].is_cancelled) == ("running", True)
    host.answer(flow(host).calls[0], reply)
    assert (flow(host).phase, flow(host).status) == ("cancelled", status)


def test_a_failed_compensation_is_not_hidden_by_the_cancellation() -> None:
    async def function(w: Workflow, _: Message) -> None:
        try:
            await w.sleep(HOUR)
        except Cancelled as cancelled:
            raise ExceptionGroup("tasks", [cancelled, sprag.failed("refund", "no")]) from None

    host = start(function)
    host.cancel()
    assert error_of(host) == Problem("refund", "no")


def test_a_restart_has_new_input_and_new_keys() -> None:
    async def function(w: Workflow, message: Message) -> object:
        await w.step("work", lambda _: None)
        return w.restart(message.json() - 1) if message.json() else sprag.discard("finished")

    host = define(function)
    host.deliver("Flow", json=2)
    assert (len({it.key for it in flow(host).tries}), flow(host).error) == (3, Problem("discarded", "finished"))


def test_a_second_start_is_refused_unless_the_workflow_receives_it() -> None:
    @workflow("Batch", receives="Batch")
    async def batch(w: Workflow, first: Message) -> object:
        return [first.json(), (await w.receive("Batch")).json()]

    host = start(lambda w, _: w.sleep(HOUR))
    assert host.deliver("Flow").reason == "still-running"
    host.deliver("Batch", json=1)
    host.deliver("Batch", json=2)
    assert host.workflow("Batch").output == [1, 2]


def test_a_plain_handler_reads_the_progress() -> None:
    async def function(w: Workflow, _: Message) -> None:
        w.set_status({"stage": "waiting"})
        await w.receive("Go")

    sprag.on("Query")(lambda _: sprag.reply("Progress", json=[workflow_progress("Flow")]) and None)
    host = start(function)
    assert host.deliver("Query", reply_to="out", session_id="other").published[0].json() == [None]
    assert host.deliver("Query", reply_to="out").published[0].json() == [
        {
            "phase": "running",
            "status": {"stage": "waiting"},
            "output": None,
            "error": None,
            "waiting_for": ["receive Go"],
            "uncommitted": [],
        }
    ]


@pytest.mark.parametrize(
    ("function", "text"),
    [
        (lambda w, _: w.sleep(5), "delay must be a timedelta"),
        (lambda w, _: w.step("pay", 5), "code must be a function"),
        (lambda w, _: w.receive("Other"), "add it to the workflow's `receives`"),
        (lambda w, _: w.sleep(timedelta(days=3651)), "more than 3650 days"),
        (lambda w, _: w.step("two\nlines", print), "control characters"),
        (lambda w, _: w.receive("Go", key={"id": "x" * 1024}), "at most 1024 bytes"),
        (lambda w, _: w.receive([]), "needs a type"),
        (lambda w, _: w.set_status("x" * 65_535), "the limit is 65536"),
        (lambda w, _: sprag.handoff("job"), "cannot return handoff"),
        (lambda w, _: asyncio.Event().wait(), "waits for something that is not a step"),
    ],
)
def test_a_function_that_fails_at_its_start_stores_nothing(function: Callable[..., Any], text: str) -> None:
    host = define(function)
    assert text in host.deliver("Flow").text
    assert host.workflow("Flow") is None


def test_a_signal_cannot_have_a_plain_function() -> None:
    host = define(lambda w, _: None)
    sprag.on("Plain", "*")(lambda _: None)
    with pytest.raises(ValueError, match="workflow Flow uses Go"):
        sprag.on("Go")(lambda _: None)
    with pytest.raises(ValueError, match="Plain has a function"):
        workflow("Second", receives=["Plain"])(lambda w, _: None)
    # An endpoint without sessions passes a signal to `handle`.
    host._relay.claims = lambda _: False
    run = host.deliver("Go")
    assert (run.kind, "needs an endpoint with sessions" in run.text) == ("no-handler", True)


def test_a_plain_handler_has_a_delivery_count_and_can_ask_for_a_reply() -> None:
    sprag.on("Ask")(lambda message: sprag.publish("q", "T", json=context.delivery_count(), **message.json()) and None)
    host = TestHost(sprag, now=NOW)
    sent = host.deliver("Ask", json={"reply_to": "in", "at": 2 * 10**12}, session_id="s", delivery_count=3).published[0]
    assert (sent.json(), sent.reply_to, sent.reply_to_session_id, sent.at.year) == (3, "in", "s", 2033)
    assert host.deliver("Ask", json={}, reply_to="in").published[0].reply_to is None
    for options, text in [
        ({"reply_to": "$caller/1"}, "a reply-to address cannot be $caller"),
        ({"reply_to": "x" * 261}, "a reply-to address must not"),
        ({"reply_to": "in", "reply_to_session_id": " "}, "a reply-to session id must not"),
        ({"reply_to_session_id": "s"}, "needs reply_to"),
        ({"properties": {"SpragWorkflow": ""}}, "reserved"),
    ]:
        assert text in host.deliver("Ask", json=options).text
