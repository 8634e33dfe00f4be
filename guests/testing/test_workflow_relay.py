"""Tests how the test host drives `sprag`, and runs the shared scenarios. It needs SPRAG and WORKFLOW_SUITE."""

import os
import runpy
import tomllib
from collections.abc import Callable, Iterator
from datetime import UTC, datetime, timedelta
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Any

import pytest
import sprag
from sprag import http, state
from sprag.testing import Limits, Request, Response, TestHost, _pipe
from sprag.workflow import Workflow, workflow

SUITE = Path(os.environ["WORKFLOW_SUITE"])
PATHS = SUITE.glob("scenarios/*/*.toml")
SCENARIOS = sorted(str(path.relative_to(SUITE)) for path in PATHS if path.parent.name != "rust")
NOW = datetime(2030, 1, 1, tzinfo=UTC)


@pytest.fixture(autouse=True)
def empty_handler() -> Iterator[None]:
    functions = dict(sprag._functions)
    sprag._functions.clear()
    yield
    sprag._workflows.clear()
    sprag._functions.clear()
    sprag._functions.update(functions)


def create_host(function: Callable[..., Any], **options: Any) -> TestHost:
    workflow("Flow", receives=["Go"])(function)
    return TestHost(sprag, now=NOW, **options)


def test_a_step_commits_once_and_its_memory_is_undone() -> None:
    async def flow(w: Workflow, _: sprag.Message) -> list[str]:
        seen: list[str] = []

        def count(_key: str) -> None:
            seen.append("step")
            state.set_json("count", state.get_json("count", 0) + 1)
            sprag.publish("out", "Counted")

        await w.step("count", count)
        return seen

    host = create_host(flow, crash_in_steps=True)
    assert len(host.deliver("Flow").published) == 1
    found = host.workflow("Flow")
    assert found.output == []
    assert host.state.get_json("count") == 1
    key = found.tries[0].key
    assert [(it.result, it.number, it.key) for it in found.tries] == [("crashed", 1, key), ("done", 1, key)]


def test_advance_retries_and_a_resubmission_continues() -> None:
    async def flow(w: Workflow, _: sprag.Message) -> int:
        return await w.step("get", lambda _: http.get("https://api.invalid/").status, max_attempts=3)

    host = create_host(flow, http=lambda _: ConnectionError("down"))
    host.deliver("Flow")
    assert host.advance(timedelta(minutes=1))[-1].kind == "gave-up"
    assert [(it.at - NOW).seconds for it in host.workflow("Flow").tries] == [0, 1, 3]
    host.http = lambda _: Response(201)
    assert host.resubmit("Flow").result == "done"
    assert host.workflow("Flow").output == 201


def test_a_stubbed_call_gets_the_cancellation() -> None:
    async def flow(w: Workflow, _: sprag.Message) -> Any:
        return await w.call("shipping", "Ship", json=1)

    host = create_host(flow)
    host.deliver("Flow", session_id="s")
    host.cancel("s")
    [call] = host.workflow("Flow", "s").calls
    assert (call.entity, call.session_id, call.is_cancelled, call.json()) == ("shipping", "s", True, 1)
    host.answer(call, sprag.failed("stopped", "it has stopped"))
    assert host.workflow("Flow", "s").phase == "cancelled"
    with pytest.raises(ValueError, match="no workflow waits"):
        host.answer(call)


@pytest.mark.parametrize("is_shielded", [False, True])
def test_a_compensation_without_a_shield_is_reported(is_shielded: bool, recwarn: pytest.WarningsRecorder) -> None:
    async def flow(w: Workflow, _: sprag.Message) -> None:
        try:
            await w.receive("Go")
        finally:
            await w.step("refund", lambda _: None, cancellable=not is_shielded)

    host = create_host(flow)
    host.deliver("Flow")
    host.cancel()
    assert [it.name for it in host.workflow("Flow").tries] == (["refund"] if is_shielded else [])
    assert ["`step refund`" in text for text in host.warnings] == ([] if is_shielded else [True])
    assert [str(it.message) for it in recwarn if it.category is UserWarning] == host.warnings


def test_rejected_and_expired_signals_are_dead_letters() -> None:
    async def flow(w: Workflow, _: sprag.Message) -> Any:
        return (await w.receive("Go")).json()

    host = create_host(flow)
    host.deliver("Flow")
    host.deliver("Go", body="{", message_id="bad")
    host.deliver("Go", session_id="unused", message_id="early")
    host.advance(timedelta(days=8))
    letters = [(it.message.message_id, it.reason) for it in host.dead_letters]
    assert letters == [("bad", "bad-body"), ("early", "not-received")]
    assert [it.message_id for it in host.workflow("Flow").dead_letters] == ["bad"]


def test_a_stubs_exception_fails_the_test() -> None:
    async def flow(w: Workflow, _: sprag.Message) -> int:
        return await w.step("get", lambda _: http.get("https://api.invalid/").status)

    host = create_host(flow, http=lambda _: pytest.fail("unexpected"))
    with pytest.raises(pytest.fail.Exception, match="unexpected"):
        host.deliver("Flow")
    assert host.now == NOW


def test_a_step_does_not_read_expired_state() -> None:
    async def flow(w: Workflow, _: sprag.Message) -> Any:
        await w.step("hold", lambda _: state.set_json("hold", 1, ttl=timedelta(hours=1)))
        await w.sleep(timedelta(hours=2))
        return await w.step("read", lambda _: state.get_json("hold", "expired"))

    host = create_host(flow)
    host.deliver("Flow")
    host.advance(timedelta(hours=3))
    assert host.workflow("Flow").output == "expired"


def test_a_stub_cannot_run_another_workflow() -> None:
    async def flow(w: Workflow, _: sprag.Message) -> Any:
        return await w.call("shipping", "Ship")

    callee = TestHost(sprag)
    with pytest.raises(RuntimeError, match="Return NO_ANSWER"):
        create_host(flow, call=lambda _: callee.deliver("Flow").result).deliver("Flow")


def test_results_and_progress_have_their_limits() -> None:
    async def flow(w: Workflow, message: sprag.Message) -> str:
        await w.step("report", lambda _: w.report_progress("x" * message.json()))
        return "x" * 100

    host = create_host(flow, limits=Limits(body=50))
    host.deliver("Flow", json=1, session_id="a")
    assert "the workflow's result has 102 bytes" in host.workflow("Flow", "a").error.text
    host.deliver("Flow", json=65536, session_id="b")
    assert "progress has 65538 bytes" in host.workflow("Flow", "b").error.text


def test_a_missing_sprag_is_explained(monkeypatch: pytest.MonkeyPatch) -> None:
    async def flow(_w: Workflow, _: sprag.Message) -> None: ...

    monkeypatch.setenv("SPRAG", "/nonexistent/sprag")
    monkeypatch.setattr(_pipe, "_pipe", None)
    with pytest.raises(RuntimeError, match=r"need `/nonexistent/sprag test --pipe`.*\n.*set the variable SPRAG"):
        create_host(flow).deliver("Flow")


@pytest.mark.parametrize("name", SCENARIOS)
@pytest.mark.filterwarnings("ignore:workflow .* after it had received its cancellation")
def test_scenario(name: str) -> None:
    """The server checks the expectations, with the effects that this host reports."""
    scenario = tomllib.loads((SUITE / name).read_text(encoding="utf-8"))

    def respond(request: Request) -> Response | OSError:
        stub = next(it for it in scenario["http"] if it.get("times") != 0 and fnmatchcase(request.url, it["url"]))
        if "times" in stub:
            stub["times"] -= 1
        return ConnectionError(stub["error"]) if "error" in stub else Response(stub.get("status", 200))

    runpy.run_path(str(SUITE / ("python-sql" if "/sql/" in name else "python") / "handler.py"))
    host = TestHost(sprag, http=respond, sql=lambda _: 1)
    for key, value in scenario.get("given", {}).get("state", {}).get("work", {}).items():
        host.state.set_json(key, value)
    host._relay.run_scenario(str(SUITE / name), str(SUITE / "sprag.toml"))
