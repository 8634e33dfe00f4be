"""The parts of TestHost that the comparison with the runtime cannot cover. `run` copies this into a new project."""

import asyncio
import logging
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from typing import Any

import pytest
import sprag
from sprag import context, http, sql, state
from sprag.testing import Response, RunResult, SqlError, TestHost

NOW = datetime(2030, 1, 1, tzinfo=UTC)


def deliver(function: Callable[[sprag.Message], object], **options: Any) -> RunResult:
    sprag.on("Event")(function)
    return TestHost(sprag, **options).deliver("Event", attempt=3, metadata={"attributes": {"source": "/shop"}})


def test_an_async_handler_gets_the_clock_and_the_log() -> None:
    async def handle(message: sprag.Message) -> None:
        await asyncio.sleep(0.001)
        sprag.publish("q", "T", json=[datetime.now(UTC), message.enqueued_at], at=timedelta(days=1))
        logging.getLogger("app").info("%s %s", context.attempt(), context.metadata().attributes["source"])

    run = deliver(handle, now=NOW)
    assert [(it.at, it.json()) for it in run.published] == [(NOW + timedelta(days=1), [NOW.isoformat()] * 2)]
    assert run.logs == [("info", "3 /shop")]
    assert datetime.now(UTC) != NOW


def test_an_http_failure_is_the_handlers_and_a_stubs_exception_is_the_tests() -> None:
    def call(_: sprag.Message) -> None:
        http.get("https://api.test/charges", timeout=timedelta(seconds=1)).success()

    assert deliver(call).kind == "http-denied"
    busy = deliver(call, http=lambda _: Response(503, {"Retry-After": "7"}))
    assert (busy.result, busy.retry_after, len(busy.requests)) == ("transient", timedelta(seconds=7), 1)
    with pytest.raises(KeyError):
        deliver(call, http=lambda request: request.headers["missing"])


def test_sql_parameters_can_be_a_tuple_but_not_a_string() -> None:
    def execute(parameters: object) -> RunResult:
        def handler(*_: object) -> None:
            sql.execute("db", "", parameters)

        return deliver(handler, sql=lambda _: 1)

    assert execute((1, "a")).statements[0].parameters == [1, "a"]
    assert "parameters must be a list or a tuple" in execute("a").text


def test_typed_sql_passes_dates_arrays_and_json() -> None:
    row = {"total": Decimal("1.10"), "due": NOW.date(), "times": [NOW, None], "details": {"n": [1]}, "gift": False}

    def query(_: sprag.Message) -> None:
        assert sql.database("db").one("SELECT", row.values()) == row
        assert sql.database("db").execute("UPDATE", [sql.Json([1])]) == 1

    run = deliver(query, sql=lambda it: [dict(zip(row, it.parameters, strict=False))])
    assert (run.result, run.statements[1].parameters) == ("done", [[1]])


def test_sql_rows_keep_their_types_and_a_failed_run_commits_no_statement() -> None:
    def query(_: sprag.Message) -> None:
        assert sql.query("db", "SELECT", [NOW]) == [{"sum": Decimal("1.10"), "at": NOW}]

    assert deliver(query, sql=lambda it: [{"sum": Decimal("1.10"), "at": it.parameters[0]}]).result == "done"
    assert deliver(query, sql=lambda _: []).statements == []
    assert deliver(query, sql=lambda _: SqlError("23505", "duplicate")).text == "duplicate (23505)"


def test_mistakes_in_a_test_are_reported() -> None:
    with pytest.raises(ValueError, match="does not claim Typo"):
        TestHost(sprag).deliver("Typo")
    with pytest.raises(RuntimeError, match="outside a handler"):
        state.get("key")


@pytest.mark.parametrize(("delay", "results"), [(999, ["done"] * 31 + ["failed"]), (1000, ["done"] * 40)])
def test_a_timer_under_a_second_recurs_only_32_times(delay: int, results: list[str]) -> None:
    @sprag.on("Tick")
    def tick(_: sprag.Message) -> None:
        sprag.set_timer("tick", timedelta(milliseconds=delay), "Tick")

    host = TestHost(sprag, now=NOW)
    host.deliver("Tick", session_id="s")
    assert [run.result for run in host.advance(timedelta(seconds=40))] == results
    assert host.deliver("Tick", session_id="s").result == "done"


def test_advancing_the_clock_fires_recurring_timers_and_expires_keys() -> None:
    @sprag.on("Tick")
    def tick(_: sprag.Message) -> None:
        state.set(str(datetime.now(UTC).second), "", ttl=timedelta(seconds=1.5))
        sprag.set_timer("tick", timedelta(seconds=1), "Tick")

    host = TestHost(sprag, now=NOW)
    assert "a timer needs a session" in host.deliver("Tick").text
    host.deliver("Tick", session_id="s")
    assert len(host.advance(timedelta(seconds=2.5))) == 2
    assert (list(host.state), host.timers[0].message.at) == (["2"], NOW + timedelta(seconds=3))
    assert "delay must be a timedelta" in deliver(lambda _: sprag.set_timer("tick", 30, "Tick")).text
