"""`state.session`, on the test host. `run` copies this into a new project."""

from collections.abc import Callable
from datetime import UTC, datetime, timedelta

import pytest
import sprag
from sprag import http, state
from sprag.testing import Request, Response, TestHost
from sprag.workflow import Workflow, workflow


def create(code: Callable[[], object]) -> TestHost:
    @sprag.on("Event")
    def handle(_: sprag.Message) -> None:
        code()

    return TestHost(sprag, now=datetime(2030, 1, 1, tzinfo=UTC))


def succeed(host: TestHost, session_id: str) -> None:
    run = host.deliver("Event", session_id=session_id)
    assert run.result == "done", run.text


def count() -> None:
    state.session.set_json("n", state.session.get_json("n", 0) + 1)


def test_each_session_has_its_own_keys_under_its_escaped_id() -> None:
    host = create(count)
    host.state.session("a/b").set_json("n", 10)
    for session_id in ("a", "a/b", "a%2Fb", "a"):
        succeed(host, session_id)
    assert host.state == {"$session/a/n": b"2", "$session/a%2Fb/n": b"11", "$session/a%252Fb/n": b"1"}
    assert (host.state.session("a"), host.state.session("a/b").get_json("n")) == ({"n": b"2"}, 11)


def test_keys_can_be_swapped_deleted_and_given_a_time_to_live() -> None:
    def change() -> None:
        assert not state.session.compare_and_set("a", "0", "2")
        assert state.session.compare_and_set("a", "1", "3")
        assert state.session.get("a") == b"3"
        state.session.delete("b")
        state.session.set("c", "", ttl=timedelta(seconds=1))
        state.session.set_json("d", 1, ttl=timedelta(seconds=1))

    host = create(change)
    session = host.state.session("s")
    session.update(a=b"1", b=b"1", e=b"1")
    del session["e"]
    succeed(host, "s")
    assert list(session) == ["a", "c", "d"]
    host.advance(timedelta(seconds=1))
    assert (list(session), len(session)) == (["a"], 1)


def test_a_scan_pages_through_one_session() -> None:
    def scan() -> None:
        assert state.session.scan("", limit=2) == [("b/1", b"1"), ("b/2", b"2")]
        assert state.session.scan("", after="b/2", limit=2) == [("c", b"3")]
        assert state.session.scan("b/") == [("b/1", b"1"), ("b/2", b"2")]
        assert len(state.scan("")) == 6

    host = create(scan)
    host.state.session("a").update({"b/1": b"1", "b/2": b"2", "c": b"3"})
    host.state.session("a/b")["4"] = b""
    host.state.session("ab")["5"] = b""
    host.state["shared"] = b""
    succeed(host, "a")


@pytest.mark.parametrize(
    ("code", "session_id", "text"),
    [
        (count, None, "send it with a session id"),
        (lambda: state.session.scan(""), None, "send it with a session id"),
        (lambda: state.session.get(""), "s", "the key is empty"),
        (lambda: state.session.get("é" * 507), "s", "the key has 1014 bytes and its session's prefix 11"),
    ],
)
def test_a_mistake_fails_the_run(code: Callable[[], object], session_id: str | None, text: str) -> None:
    run = create(code).deliver("Event", session_id=session_id)
    assert run.kind == "state-invalid"
    assert text in run.text


def test_the_session_ends_with_its_run() -> None:
    succeed(create(count), "s")
    with pytest.raises(RuntimeError, match="outside a handler"):
        count()


def test_a_stub_can_deliver_to_another_session() -> None:
    def request_and_count() -> None:
        http.get("https://api.test/")
        count()

    def respond(_: Request) -> Response:
        succeed(create(count), "inner")
        return Response()

    host = create(request_and_count)
    host.http = respond
    succeed(host, "outer")
    assert list(host.state) == ["$session/outer/n"]


def test_a_workflow_can_use_it_only_in_a_step(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sprag, "_workflows", {})
    monkeypatch.setattr("sprag.workflow._workflows", sprag._workflows)

    @workflow("Flow")
    async def flow(w: Workflow, _: sprag.Message) -> None:
        await w.step("count", lambda key: count())
        count()

    host = TestHost(sprag)
    host.deliver("Flow", session_id="s")
    assert (host.workflow("Flow", "s").error.kind, host.state.session("s").get_json("n")) == ("needs-step", 1)
