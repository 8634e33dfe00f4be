"""The rules that only Sprag's connections have, on the test host with a real database."""

import asyncio
import json
import os
from collections.abc import Awaitable, Callable
from contextlib import suppress
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from operator import itemgetter, methodcaller
from typing import Any
from urllib.parse import quote, urlsplit

import psycopg
import pytest
import runs
import sprag
from runs import READ, URL, db, deliver, increment, read_counters, succeed
from sprag import dbapi, http, sql
from sprag.testing import Response, TestHost
from sprag.workflow import Workflow, workflow
from sqlalchemy import create_engine, text

server = runs.server


def test_a_failed_run_undoes_a_commit(server: Any) -> None:
    def code() -> None:
        with create_engine("sprag://").begin() as connection:
            connection.execute(text(increment(0)))
        raise sprag.failed("late", "after the commit")

    assert deliver(code).kind == "late"
    assert read_counters(server) == [0, 0, 0]


def test_connect_hooks_and_database_functions_can_set_what_handlers_cannot() -> None:
    def code() -> None:
        connection = dbapi.connect(autocommit=True)
        connection.execute("SET client_encoding TO 'UTF8'; SET idle_in_transaction_session_timeout=1000")
        connection.execute("SELECT tune()")
        connection.execute(increment(0))

    # The catalog lookups have every word of the function's body as a parameter.
    sent = repr([it for it in succeed(code).statements if "pg_get_viewdef" not in repr(it)])
    assert "tune()" in sent
    assert [name for name in ("client_encoding", "idle_in", "backslash_quote") if name in sent] == []


def test_the_sdks_settings_last_for_the_run_and_reach_connections() -> None:
    read = "SELECT current_setting('app.tenant'), current_setting('app.user')"

    def code() -> None:
        db.query("SELECT set_tenant('a'), set_config($1, 'b', true)", ["app.user"])
        with dbapi.connect("postgresql://?options=-c%20app.user%3Dc") as connection:
            connection.execute(increment(0))
            assert connection.execute(read).fetchall() == [("a", "c")]
        assert db.tuples(read) == [("a", "b")]

    succeed(code)


def test_each_step_commits_once(server: Any) -> None:
    connection = dbapi.connect()
    failures = [sprag.transient("once after the crash")] * 2

    def write(_key: str) -> None:
        connection.execute(increment(0))
        connection.commit()
        if failures:
            connection.execute(increment(1))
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
        (lambda: dbapi.connect().execute("DROP TABLE counters"), "only one statement that reads or changes rows"),
        (lambda: dbapi.connect().execute("SELECT 1", binary=True), "no binary results"),
        (lambda: psycopg.connect(URL), "Use sprag.dbapi.connect()"),
    ],
)
def test_unsupported_features_fail(code: Callable[[], Any], message: str) -> None:
    assert message in deliver(code).text


@pytest.mark.parametrize(
    ("statement", "kind"), [("DROP TABLE counters", "sql-refused"), ("BEGIN ISOLATION LEVEL SERIALIZABLE", "refused")]
)
def test_a_refused_statement_fails_the_run_even_if_caught(statement: str, kind: str) -> None:
    def code() -> None:
        with suppress(Exception), create_engine("sprag://").connect() as connection:
            connection.execute(text(statement))

    assert deliver(code).kind == kind
    succeed(code, ignore_refusals=["sql-statement"])


STORE = urlsplit(URL)
NAME = STORE.path[1:]


@pytest.mark.parametrize(
    ("conninfo", "env", "address"),
    [
        (f"postgresql://user:secret@reports.invalid:{STORE.port}/{NAME}", {}, f"reports.invalid:{STORE.port}/{NAME}"),
        (f"host={STORE.hostname} port=1 dbname={NAME}", {}, f"{STORE.hostname}:1/{NAME}"),
        (f"host={STORE.hostname} port={STORE.port} user=ada", {}, f"{STORE.hostname}:{STORE.port}/ada"),
        (f"{URL}?hostaddr=::1", {}, f"[::1]:{STORE.port}/{NAME}"),
        (f"postgresql://{STORE.hostname}:{STORE.port},b.invalid/{NAME}", {}, f"b.invalid:5432/{NAME}"),
        ("dbname = analytics", {"PGHOST": "reports.invalid", "PGPORT": "6432"}, "reports.invalid:6432/analytics"),
    ],
)
def test_another_address_needs_an_alias(server: Any, conninfo: str, env: Any, address: str) -> None:
    def code() -> None:
        dbapi.connect(URL)
        with dbapi.connect(conninfo) as other:
            other.execute(increment(0))

    run = deliver(code, env=env)
    assert (f'sql_aliases = ["{address}"]' in run.text, "secret" in run.text) == (True, False)
    assert read_counters(server) == [0, 0, 0]
    succeed(code, env=env, sql_aliases=[address])
    assert read_counters(server) == [1, 0, 0]


def test_an_engine_for_another_server_is_refused() -> None:
    engine = create_engine("postgresql+sprag://reports.invalid/shop")

    def code() -> None:
        with engine.connect() as connection:
            connection.execute(text(READ))

    assert deliver(code).kind == "sql-refused"


def test_a_transaction_with_many_inserts_takes_two_transaction_ids(server: Any) -> None:
    def code() -> None:
        with dbapi.connect() as connection:
            for _ in range(100):
                connection.execute("INSERT INTO counters (value) VALUES (1)")

    succeed(code)
    assert server.execute("SELECT count(DISTINCT xmin::text) FROM counters WHERE value = 1").fetchone() == (1,)


@pytest.mark.parametrize("style", ["SQL,European", "sql,us", "german", "Postgres,DMY", "iso"])
@pytest.mark.parametrize("source", ["options", "variable", "statement", "server"])
def test_dates_follow_the_servers_settings(style: str, source: str) -> None:
    options = f"-c datestyle={style} -c timezone=america/st_johns"
    # The same local time, before and after the clocks go back.
    instants = [datetime(2030, 11, 3, hour, 0, 0, 500, UTC) for hour in (4, 5)]

    def code() -> None:
        with dbapi.connect(options=options if source == "options" else None) as connection:
            if source == "statement":
                connection.execute(f"SET datestyle = '{style}'; SET TIME ZONE 'america/st_johns'")
            for name in ("DateStyle", "TimeZone"):
                assert (connection.info.parameter_status(name),) == connection.execute(f"SHOW {name}").fetchone()
            values = (date(2030, 3, 4), datetime(2030, 3, 4, 5, 6), Decimal("1234.50"), instants)
            *plain, found = connection.execute("SELECT %s, %s, %s, %s", values).fetchone()
        assert repr(plain) == repr(list(values[:3]))
        assert list(map(str, found)) == ["2030-11-03 01:30:00.000500-02:30", "2030-11-03 01:30:00.000500-03:30"]

    database = f"{URL}?options={quote(options)}" if source == "server" else URL
    succeed(code, database=database, env={"PGOPTIONS": options} if source == "variable" else {})


@pytest.mark.parametrize(
    ("setting", "error"),
    [("statement_timeout", psycopg.errors.QueryCanceled), ("lock_timeout", psycopg.errors.LockNotAvailable)],
)
def test_timeouts_in_the_options_apply(server: Any, setting: str, error: type[Exception]) -> None:
    def code() -> None:
        with pytest.raises(error), dbapi.connect(options=f"-c {setting}=300") as connection:
            connection.execute(increment(0))
        assert db.tuples(f"SHOW {setting}") == [("0",)]

    with server.transaction():
        server.execute(f"{READ} FOR UPDATE")
        succeed(code)


async def in_a_group(statement: Awaitable[Any]) -> None:
    async def gather() -> None:
        await asyncio.gather(statement)

    async with asyncio.TaskGroup() as group:
        group.create_task(gather())


@pytest.mark.parametrize("seconds", [0, 0.05])
@pytest.mark.parametrize("start", [lambda statement: statement, asyncio.ensure_future, asyncio.gather, in_a_group])
def test_an_asyncio_timeout_cancels_a_statement(
    server: Any, start: Callable[[Any], Awaitable[Any]], seconds: float
) -> None:
    async def code() -> None:
        connection = await dbapi.AsyncConnection.connect(autocommit=True)
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(seconds):
                await start(connection.execute(f"{increment(1)}; {increment(0)}"))
        async with asyncio.timeout(3600):
            await connection.execute(increment(2))
        assert db.tuples("SHOW statement_timeout") == [("0",)]

    with server.transaction():
        server.execute(f"{READ} FOR UPDATE")
        run = succeed(lambda: asyncio.run(code()))
    assert read_counters(server) == [0, 0, 1]
    assert increment(2) in [statement.text for statement in run.statements]


def test_a_timeout_that_would_not_cancel_the_task_spares_its_statement(server: Any) -> None:
    async def code() -> None:
        connection = await dbapi.AsyncConnection.connect(autocommit=True)
        write = asyncio.create_task(connection.execute(f"SELECT pg_sleep(0.05); {increment(0)}"))
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0):
                await asyncio.shield(write)
        await write

    succeed(lambda: asyncio.run(code()))
    assert read_counters(server) == [1, 0, 0]


def test_a_shorter_statement_timeout_keeps_its_error() -> None:
    async def code() -> None:
        connection = await dbapi.AsyncConnection.connect(autocommit=True, options="-c statement_timeout=300")
        with pytest.raises(psycopg.errors.QueryCanceled):
            async with asyncio.timeout(3600):
                await connection.execute("SELECT pg_sleep(3600)")

    succeed(lambda: asyncio.run(code()))


@pytest.mark.parametrize("write", [increment(0), f"SELECT run('{increment(0)}')"])
def test_a_post_after_a_write_is_not_sent(write: str) -> None:
    def code() -> None:
        with dbapi.connect() as connection:
            connection.execute(f"{READ} FOR UPDATE")
            http.post("https://api.example/first")
            connection.execute(write)
        http.get("https://api.example/read")
        with suppress(Exception):
            http.post("https://api.example/last")

    sent = []

    def respond(request: Any) -> Response:
        sent.append(request.url.rpartition("/")[2])
        return Response()

    assert (deliver(code, http=respond).kind, sent) == ("request-after-write", ["first", "read"])
    assert succeed(code, http=respond, allow_requests_after_writes=True).logs == []


def test_a_run_cannot_use_the_tests_connection(server: Any) -> None:
    assert "Use sprag.dbapi.connect()" in deliver(lambda: server.execute(increment(0))).text


def test_a_driver_names_the_missing_database() -> None:
    assert "database=" in deliver(lambda: dbapi.connect().execute("SELECT 1"), database=None).text


def test_columns_with_the_same_name() -> None:
    join = "SELECT a.id, b.id, 1 AS own FROM counters a JOIN counters b ON b.id = a.id + 2"

    def code() -> None:
        assert db.tuples(join) == [(0, 2, 1)]
        for [row] in (db.query(join), sql.query("embedded", join)):
            assert row["own"] == 1
            for read in (itemgetter("id"), methodcaller("get", "id"), methodcaller("pop", "id"), dict, json.dumps):
                with pytest.raises(sprag.Failure, match="several columns are named id"):
                    read(row)
            del row["id"]
            assert dict(row) == {"own": 1}

    assert succeed(code).logs == []
    assert deliver(lambda: db.query(join)[0]["id"]).kind == "sql-column"


def test_an_unknown_connection_option_is_an_error() -> None:
    with pytest.raises(psycopg.ProgrammingError, match='invalid connection option "autocomit"'):
        dbapi.connect(autocomit=True)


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
