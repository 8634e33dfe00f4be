"""The rules that only Sprag's connections have, on the test host with a real database."""

import asyncio
import os
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from datetime import timedelta
from decimal import Decimal
from typing import Any

import psycopg
import pytest
import sprag
from interleavings import interleave
from sprag import dbapi, sql
from sprag.testing import RunResult, TestHost
from sprag.workflow import Workflow, workflow
from sqlalchemy import create_engine, text
from sqlalchemy.ext.asyncio import create_async_engine

URL = os.environ["DATABASE_URL"]
SEED = int(os.environ.get("SPRAG_SEED", "1"))
RESET = "DELETE FROM counters; INSERT INTO counters VALUES (0, 0), (1, 0), (2, 0)"
db = sql.database("embedded")


@pytest.fixture(autouse=True)
def server() -> Iterator[Any]:
    with psycopg.connect(URL, autocommit=True) as connection:
        connection.execute(RESET)
        yield connection


def read_counters(server: Any) -> list[int]:
    return [value for (value,) in server.execute("SELECT value FROM counters ORDER BY id")]


def increment(row: int) -> str:
    return f"UPDATE counters SET value = value + 1 WHERE id = {row}"


def deliver(code: Callable[[], Any], **options: Any) -> RunResult:
    sprag.on("Event")(lambda _: code())
    return TestHost(sprag, **{"database": URL, **options}).deliver("Event")


def succeed(code: Callable[[], Any], **options: Any) -> RunResult:
    run = deliver(code, **options)
    assert run.result == "done", run.logs or run.text
    return run


@pytest.mark.parametrize("seed", range(SEED, SEED + (200 if os.environ.get("SPRAG_SOAK") else 2)))
def test_interleavings_match_real_connections(server: Any, seed: int) -> None:
    with ExitStack() as stack:
        expected = interleave([stack.enter_context(psycopg.connect(URL, autocommit=True)) for _ in range(3)], seed, 150)
    counters = read_counters(server)
    server.execute(RESET)
    trace: list[Any] = []
    succeed(lambda: trace.extend(interleave([dbapi.connect(autocommit=True) for _ in range(3)], seed, 150)))
    assert (trace, read_counters(server)) == (expected, counters)


def test_a_failed_run_undoes_a_commit(server: Any) -> None:
    def code() -> None:
        with create_engine("sprag://").begin() as connection:
            connection.execute(text(increment(0)))
        raise sprag.failed("late", "after the commit")

    assert deliver(code).kind == "late"
    assert read_counters(server) == [0, 0, 0]


def test_an_open_transaction_ends_with_its_run_and_spares_the_sdks_writes(server: Any) -> None:
    connection = dbapi.connect()

    def code() -> None:
        connection.execute("SET LOCAL app.tenant = 'a'")
        connection.execute(increment(0))
        assert db.tuples("SELECT current_setting('app.tenant')") == [("",)]
        db.execute(increment(1))
        sql.execute("embedded", increment(2))
        with pytest.raises(sql.SqlFailed, match="cannot use savepoints"):
            db.execute("SAVEPOINT a")

    for _ in range(2):
        assert "was rolled back" in succeed(code).logs[0].text
    assert succeed(lambda: connection.execute("SELECT count(*) FROM counters").close()).logs == []
    assert read_counters(server) == [0, 2, 2]


@pytest.mark.parametrize(
    "statement",
    [
        "SELECT sum(value) FROM counters",
        "INSERT INTO counters (value) VALUES (1) RETURNING id",
        "SELECT id FROM public.counters FOR UPDATE SKIP LOCKED",
    ],
)
def test_a_result_that_an_overlap_changes_fails_the_run_even_if_caught(server: Any, statement: str) -> None:
    def code() -> None:
        first = dbapi.connect()
        first.execute("SELECT id FROM counters WHERE id = 0 FOR UPDATE")
        first.execute(increment(0))
        with suppress(BaseException):
            dbapi.connect(autocommit=True).execute(statement)
            first.rollback()

    assert deliver(code).kind == "sql-overlap"
    assert read_counters(server) == [0, 0, 0]


@pytest.mark.parametrize("lock", ["SELECT value FROM counters FOR UPDATE", increment(0) + " RETURNING value"])
@pytest.mark.parametrize("table", ["counters", "counters_view"])
def test_a_task_that_cannot_wait_for_a_lock_fails_the_run(lock: str, table: str) -> None:
    async def write() -> None:
        db.execute(increment(0).replace("counters", table))

    async def code() -> None:
        async with create_async_engine("sprag://").begin() as connection:
            value = await connection.scalar(text(lock))
            task = asyncio.create_task(write())
            await asyncio.sleep(0)
            await connection.execute(text("UPDATE counters SET value = :value WHERE id = 0"), {"value": value + 1})
        await task

    assert deliver(code).kind == "sql-overlap"


def test_each_step_commits_once(server: Any) -> None:
    connection = dbapi.connect()
    failures = [sprag.transient("once after the crash")] * 2

    def write(_key: str) -> None:
        connection.execute(increment(0))
        connection.commit()
        connection.execute(increment(1))
        if failures:
            raise failures.pop()

    @workflow("Count")
    async def count(w: Workflow, _: sprag.Message) -> None:
        await w.step("first", write)
        await w.step("second", write)

    host = TestHost(sprag, database=URL, crash_in_steps=True)
    host.deliver("Count", session_id="s")
    host.advance(timedelta(hours=1))
    assert host.workflow("Count", "s").phase == "completed"
    assert read_counters(server) == [2, 0, 0]


@pytest.mark.parametrize(
    ("code", "message"),
    [
        (
            lambda: create_engine("sprag://", isolation_level="SERIALIZABLE").connect().scalar(text("SELECT 1")),
            "READ C",
        ),
        (lambda: dbapi.connect().execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ"), "READ COMMITTED"),
        (lambda: dbapi.connect().execute("DROP TABLE counters"), "FeatureNotSupported"),
        (lambda: dbapi.connect().execute("SELECT %b", [1]), "no binary format"),
        (lambda: psycopg.connect(URL), "Use sprag.dbapi.connect()"),
    ],
)
def test_unsupported_features_fail(code: Callable[[], Any], message: str) -> None:
    assert message in deliver(code).text


def test_a_run_cannot_use_the_tests_connection(server: Any) -> None:
    assert "Use sprag.dbapi.connect()" in deliver(lambda: server.execute(increment(0))).text


def test_a_driver_names_the_missing_database() -> None:
    assert "database=" in deliver(lambda: dbapi.connect().execute("SELECT 1"), database=None).text


def test_columns_with_the_same_name() -> None:
    join = "SELECT a.id, b.id FROM counters a JOIN counters b ON b.id = a.id + 2"

    def code() -> None:
        assert db.tuples(join) == [(0, 2)]
        assert db.query(join) == sql.query("embedded", join) == [{"id": 2}]

    assert ["several columns are named id" in line.text for line in succeed(code).logs] == [True, True]


def test_the_sdks_values_and_errors() -> None:
    def code() -> None:
        with pytest.raises(sql.SqlFailed) as caught:
            db.execute("INSERT INTO counters VALUES ($1, $2)", [0, 0])
        assert (caught.value.code, caught.value.constraint) == ("23505", "counters_pkey")
        values = (Decimal("1.10"), {"a": [1]}, ["b", None], b"\0", "1 day")
        assert db.tuples("SELECT $1::numeric, $2::jsonb, $3::text[], $4::bytea, $5::interval", values) == [values]

    succeed(code)


def test_a_run_has_the_hosts_variables() -> None:
    def code() -> None:
        assert dict(os.environ) == {"HOME": "/nonexistent", "DATABASE_URL": "sprag://"}

    succeed(code, env={"DATABASE_URL": "sprag://"})
