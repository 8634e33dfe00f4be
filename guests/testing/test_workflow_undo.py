"""Undos and misused scopes as Python has them. `run` copies this into a new project."""

import asyncio
from contextlib import suppress
from typing import Any

import pytest
from sprag import Failure, Message
from sprag.workflow import CANCEL_WORKFLOW, Workflow
from test_workflow_scopes import DECLINE, group, nothing, steps
from test_workflows import HOUR, define, empty_handler, error_of, flow, start  # noqa: F401 (a fixture)


def ignore(*_values: object) -> None:
    pass


def test_an_undo_gets_the_result_and_the_arguments_and_its_value_is_ignored() -> None:
    seen = []

    async def undo(_key: str, *values: object) -> object:
        seen.append(values)
        return object()

    async def function(w: Workflow, _: Message) -> None:
        await w.step("book", lambda _key, part: (part, 1), "hotel", undo=undo)
        await w.call("billing", "Charge", args=[2], undo=undo)
        await w.receive("Go")

    host = start(function, call=lambda _: 7)
    host.deliver(CANCEL_WORKFLOW)
    assert (flow(host).phase, steps(host)) == (
        "cancelled",
        ["book", "undo call Charge at billing", "undo book"],
    )
    assert seen == [(7, 2), (["hotel", 1], "hotel")]


@pytest.mark.parametrize("join", [asyncio.gather, group])
def test_a_failed_block_undoes_only_its_own_work(join: Any) -> None:
    async def book(w: Workflow, name: str) -> None:
        await w.step(name, DECLINE if name == "flight" else nothing, undo=ignore)

    async def function(w: Workflow, _: Message) -> None:
        await book(w, "deposit")
        with suppress(Failure, ExceptionGroup):
            async with w.scope() as w:
                async with w.scope() as w:
                    await book(w, "car")
                await join(book(w, "flight"), book(w, "hotel"))
        w.drop_undos()
        await w.receive("Go")

    host = start(function)
    host.deliver(CANCEL_WORKFLOW)
    assert (flow(host).phase, steps(host)) == (
        "cancelled",
        ["deposit", "car", "flight", "hotel", "undo hotel", "undo car"],
    )


def test_a_deadline_without_as_w_fails() -> None:
    async def function(w: Workflow, _: Message) -> None:
        async with w.scope(timeout=HOUR):
            await w.receive("Go")

    host = start(function)
    host.advance(HOUR)
    assert error_of(host).kind == "workflow-invalid"
    assert "the timeout of a scope has had no effect" in error_of(host).text


def test_a_shield_without_as_w_fails() -> None:
    async def function(w: Workflow, _: Message) -> None:
        try:
            await w.receive("Go")
        finally:
            async with w.scope(cancellable=False):
                await w.step("refund", nothing)

    host = start(function)
    host.deliver(CANCEL_WORKFLOW)
    assert (flow(host).phase, steps(host)) == ("failed", [])
    assert "the shield of a scope has had no effect" in error_of(host).text


def test_a_block_that_has_nothing_to_do_is_no_error() -> None:
    async def function(w: Workflow, _: Message) -> None:
        approval = w.receive("Go", timeout=HOUR)
        async with w.scope(cancellable=False) as w:
            if await approval:
                await w.step("refund", nothing)
        await w.step("close", nothing)

    host = start(function)
    host.advance(HOUR)
    assert (flow(host).phase, steps(host)) == ("completed", ["close"])


def test_a_missing_await_in_a_block_fails() -> None:
    async def function(w: Workflow, _: Message) -> None:
        async with w.scope() as w:
            w.step("pay", nothing)

    result = define(function).deliver("Flow")
    assert result.kind == "workflow-invalid"
    assert "a scope has returned before `step pay` could begin" in result.text
