"""A step's arguments, and the data and cause of errors. `run` copies this into a new project."""

import asyncio
from dataclasses import dataclass
from decimal import Decimal
from typing import Any

import pytest
import sprag
from sprag import Failure, Message, context, state
from sprag.workflow import Workflow
from test_workflows import (
    HOUR,
    NOW,
    SECOND,
    define,
    empty_handler,  # noqa: F401 (a fixture)
    flow,
    raising,
    start,
)


@dataclass
class Line:
    price: Decimal


def pay(_key: str, account: str) -> None:
    state.set_json(account, state.get_json(account, 0) + 100)


@pytest.mark.parametrize("has_local_class", [False, True])
def test_every_try_gets_the_arguments_as_they_were_at_the_opening(has_local_class: bool) -> None:
    class Batch(list[int]):
        pass

    def code(_key: str, batch: list[int]) -> object:
        batch.append(0)
        return batch if context.attempt() > 1 else sprag.transient("again")

    async def function(w: Workflow, _: Message) -> object:
        batch = Batch() if has_local_class else []
        steps = []
        for number in (1, 2):
            batch.append(number)
            steps.append(w.step("send", code, batch))
        return await asyncio.gather(*steps)

    host = start(function)
    host.advance(SECOND)
    assert flow(host).output == [[1, 0], [1, 2, 0]]


@pytest.mark.parametrize(
    ("first", "second", "fits"),
    [
        ({"a": 1, 2: None}, {2: None, "a": 1}, True),
        ({0, 8}, {8, 0}, True),
        ([Line(Decimal(1)), NOW, HOUR, b"a", pay, Line], [Line(Decimal(1)), NOW, HOUR, b"a", pay, Line], True),
        (Line(Decimal(1)), Line(Decimal(2)), False),
        (["a", "b"], ["b", "a"], False),
        (1, "1", False),
        (1, True, False),
    ],
)
def test_a_replay_compares_arguments_by_value(first: object, second: object, fits: bool) -> None:
    value = first

    async def function(w: Workflow, _: Message) -> None:
        await w.step("use", lambda *_: None, value)
        await w.sleep(SECOND)

    host = start(function)
    value = second
    assert host.advance(SECOND)[0].kind == (None if fits else "nondeterministic")


def test_a_replay_compares_the_key_of_a_receive() -> None:
    key = {"approver": "legal"}
    host = start(lambda w, _: w.receive("Go", key=key, timeout=SECOND))
    key["approver"] = "finance"
    assert host.advance(SECOND)[0].kind == "nondeterministic"


def test_invalid_arguments_and_keys_are_named() -> None:
    cycle: list[Any] = []
    cycle.append(cycle)
    for function, text in [
        (lambda w, _: w.step("pay", pay, [object()]), "step 'pay': a value of type object has no stable form"),
        (lambda w, _: w.step("pay", pay, cycle), "contains itself"),
        (lambda w, _: w.receive("Go", key="legal"), "key must be a dict"),
    ]:
        assert text in define(function).deliver("Flow").text


def test_a_closure_sees_the_assignments_before_the_next_wait() -> None:
    async def function(w: Workflow, _: Message) -> object:
        total = 0
        for amount in (1, 2):
            total = await w.step("add", lambda _: total + amount)  # noqa: B023 (the step is awaited at once)
        latest = "old"

        def update() -> None:
            nonlocal latest
            latest = "new"

        equal = [1]
        step = w.step("read", lambda _: [total, equal, later, latest])
        equal = [1]
        later = 2
        update()
        return await step

    host = define(function)
    assert host.deliver("Flow").logs == []
    assert flow(host).output == [3, [1], 2, "new"]


def test_a_caught_error_has_its_text_and_the_attributes_that_fit() -> None:
    error = sprag.failed("declined", '{"code":51}')
    vars(error).update(socket=object(), dump="x" * 20_000, details={"code": 51}, card="visa")

    async def function(w: Workflow, _: Message) -> object:
        operations = [w.step("charge", raising(error)), w.call("bank", "Charge")]
        failures: list[Failure] = await asyncio.gather(*operations, return_exceptions=True)
        return [[str(it), it.details, it.card, hasattr(it, "dump")] for it in failures]

    host = define(function, call=lambda _: error)
    assert [line.text.split("`")[1] for line in host.deliver("Flow").logs] == ["socket", "dump"]
    assert flow(host).output == [['{"code":51}', {"code": 51}, "visa", False]] * 2


def test_an_error_that_is_raised_from_a_signal_s_text_rejects_that_signal() -> None:
    async def function(w: Workflow, _: Message) -> object:
        signals = await asyncio.gather(w.receive("Go"), w.receive("Stop"))
        try:
            return [signal.text() for signal in signals]
        except ValueError as error:
            raise sprag.dead_letter("not-text", "no") from error

    host = start(function)
    for event_type, body in [("Go", b"\xff"), ("Stop", b"b"), ("Go", b"a")]:
        host.deliver(event_type, body=body)
    assert (flow(host).output, [it.message.body for it in host.dead_letters]) == (["a", "b"], [b"\xff"])


@pytest.mark.parametrize("is_start", [False, True])
def test_a_valid_signal_is_not_rejected_for_an_earlier_message(is_start: bool) -> None:
    async def function(w: Workflow, message: Message) -> object:
        first = await w.receive("Go")
        await w.step("commit", lambda _: None)
        await w.receive("Stop")
        return (message if is_start else first).json()

    host = start(function)
    host.deliver("Go", body="{")
    host.deliver("Stop", json=1)
    assert (flow(host).error.kind, host.dead_letters) == ("bad-body", [])
