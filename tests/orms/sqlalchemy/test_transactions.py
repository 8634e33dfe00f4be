"""A run has one transaction at a time, and a rollback drops its messages."""

import asyncio
import os
from collections.abc import Callable
from contextlib import suppress
from datetime import timedelta
from typing import Any

import psycopg
import pytest
import runs
import sprag
from generated import run_statements
from runs import READ, RESET, URL, db, deliver, increment, read_counters, succeed
from sprag import dbapi, state
from sprag.testing import TestHost
from sqlalchemy import create_engine, text
from sqlalchemy.exc import IntegrityError
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column, sessionmaker

server = runs.server
engine = create_engine("sprag://", pool_pre_ping=True)
async_engine = create_async_engine("sprag://", pool_pre_ping=True)
Session = sessionmaker(engine)
AsyncSession = async_sessionmaker(async_engine)
SEED = int(os.environ.get("SPRAG_SEED", "1"))
#: The second exists already.
KEYS = (10, 1, 12)
INSERT = "INSERT INTO counters VALUES ({}, 0)"


class Base(DeclarativeBase):
    pass


class Counter(Base):
    __tablename__ = "counters"
    id: Mapped[int] = mapped_column(primary_key=True)
    value: Mapped[int] = mapped_column(default=0)


def publish(value: object) -> None:
    sprag.publish("out", "Done", json=value)


def list_published(code: Callable[[], Any], **options: Any) -> list[Any]:
    return [message.json() for message in succeed(code, **options).published]


def in_session_blocks() -> None:
    for key in KEYS:
        with suppress(IntegrityError), Session.begin() as session:
            publish(key)
            session.add(Counter(id=key))


def in_savepoints() -> None:
    with Session.begin() as session:
        for key in KEYS:
            with suppress(IntegrityError), session.begin_nested():
                publish(key)
                session.add(Counter(id=key))


def before_each_commit() -> None:
    with Session() as session:
        for key in KEYS:
            session.add(Counter(id=key))
            publish(key)
            try:
                session.commit()
            except IntegrityError:
                session.rollback()


def after_each_commit() -> None:
    with Session() as session:
        for key in KEYS:
            try:
                session.add(counter := Counter(id=key))
                session.commit()
                publish(counter.id)
            except IntegrityError:
                session.rollback()


def after_changing_a_reloaded_object() -> None:
    with Session() as session:
        counter = session.get(Counter, 0)
        session.commit()
        for key in KEYS:
            counter.id += key - counter.id
            publish(key)
            try:
                session.commit()
            except IntegrityError:
                session.rollback()


def in_sessions_that_an_exception_closes() -> None:
    for key in KEYS:
        with suppress(KeyError), Session() as session:
            session.add(Counter(id=key))
            publish(key)
            if key == 1:
                raise KeyError(key)
            session.commit()


def in_connection_blocks() -> None:
    for key in KEYS:
        with suppress(IntegrityError, KeyError), engine.begin() as connection:
            publish(key)
            if key == 1:
                raise KeyError(key)
            connection.execute(text(INSERT.format(key)))


def in_sessions_on_a_connection() -> None:
    with engine.connect() as connection:
        for key in (10, 11, 12):
            with Session(bind=connection) as session:
                session.add(Counter(id=key))
                publish(key)
                session.flush()
                if key != 11:
                    session.commit()


def in_sessions_that_are_savepoints() -> None:
    with engine.begin() as connection:
        connect = sessionmaker(connection, join_transaction_mode="create_savepoint")
        connection.execute(text(INSERT.format(12)))
        for key in (10, 11):
            with connect() as session:
                session.add(Counter(id=key))
                publish(key)
                session.flush()
                if key != 11:
                    session.commit()
        with connect() as session:
            publish(session.get(Counter, 12).id)


def after_locking_a_committed_object() -> None:
    with Session() as session:
        session.add_all([first := Counter(id=10), Counter(id=12)])
        session.commit()
        publish(10)
        session.refresh(first, with_for_update=True)
        publish(11)
        session.rollback()
        publish(12)


def in_psycopg_blocks() -> None:
    with dbapi.connect() as connection, connection.transaction():
        for key in KEYS:
            with suppress(psycopg.IntegrityError), connection.transaction():
                publish(key)
                connection.execute(INSERT.format(key))


async def in_concurrent_tasks() -> None:
    async def add(key: int) -> None:
        with suppress(IntegrityError):
            async with AsyncSession.begin() as session:
                publish(key)
                await asyncio.sleep(0)
                session.add(Counter(id=key))

    await asyncio.gather(*map(add, KEYS))


async def after_concurrent_transactions() -> None:
    async def add(key: int) -> None:
        with suppress(IntegrityError):
            async with AsyncSession.begin() as session:
                for _ in range(10):
                    await asyncio.sleep(0)
                session.add(Counter(id=key))
            await asyncio.sleep(0)
            publish(key)

    await asyncio.gather(*map(add, KEYS))


@pytest.mark.parametrize(
    "code",
    [
        in_session_blocks,
        in_savepoints,
        before_each_commit,
        after_each_commit,
        after_changing_a_reloaded_object,
        in_sessions_that_an_exception_closes,
        in_connection_blocks,
        in_sessions_on_a_connection,
        in_sessions_that_are_savepoints,
        after_locking_a_committed_object,
        in_psycopg_blocks,
        in_concurrent_tasks,
        after_concurrent_transactions,
    ],
)
def test_only_the_stored_rows_have_messages(server: Any, code: Callable[[], Any]) -> None:
    assert list_published(code) == [10, 12]
    assert server.execute("SELECT max(id) FROM counters").fetchone() == (12,)


def test_a_session_that_outlives_its_run_still_drops_messages() -> None:
    def fail() -> None:
        session.add(Counter(id=1))
        publish(1)
        with pytest.raises(IntegrityError):
            session.commit()

    with Session() as session:
        assert list_published(lambda: publish(session.get(Counter, 0).id)) == [0]
        assert list_published(fail) == []


@pytest.mark.parametrize("rolls_back_first", [False, True])
def test_a_rollback_cannot_drop_the_message_of_a_commit(server: Any, rolls_back_first: bool) -> None:
    def code() -> None:
        with Session() as outer:
            outer.add(Counter(id=11))
            with Session.begin() as inner:
                inner.add(Counter(id=10))
                publish(10)
                if rolls_back_first:
                    outer.rollback()

    run = deliver(code)
    assert (run.kind, "one committed while the other rolled back" in run.text) == ("sql-overlap", True)
    assert read_counters(server) == [0, 0, 0]


def test_a_rollback_drops_every_kind_of_effect() -> None:
    effects = [
        lambda: sprag.publish("out", "Later", at=timedelta(hours=1)),
        lambda: sprag.reply("Reply"),
        lambda: sprag.set_timer("new", timedelta(hours=1), "Due"),
        lambda: sprag.cancel_timer("old"),
        lambda: state.set("key", "new"),
        lambda: state.delete("key"),
        lambda: state.compare_and_set("key", "old", "new"),
    ]

    @sprag.on("Event")
    def handle(_: sprag.Message) -> None:
        state.set("key", "old")
        sprag.set_timer("old", timedelta(hours=1), "Due")
        for effect in effects:
            with suppress(KeyError), Session.begin():
                effect()
                raise KeyError

    host = TestHost(sprag, database=URL)
    run = host.deliver("Event", session_id="s", reply_to="replies")
    assert (run.result, run.published, [timer.name for timer in host.timers]) == ("done", [], ["old"])
    assert host.state["key"] == b"old"


@pytest.mark.parametrize("connect", [Session, engine.connect, dbapi.connect])
@pytest.mark.parametrize(
    ("statement", "end", "is_sent"),
    [
        (READ, "close", True),
        (READ, None, True),
        (f"{READ} FOR UPDATE", "close", True),
        ("SELECT lock_counter(0)", "close", True),
        (READ, "rollback", False),
        (increment(0), "commit", True),
        (increment(0), "rollback", False),
        (increment(0), "close", False),
        ("SELECT add_event()", "close", False),
    ],
)
def test_the_end_of_an_implicit_transaction(connect: Any, statement: str, end: str | None, is_sent: bool) -> None:
    connections = []

    def code() -> None:
        connections.append(connection := connect())
        connection.execute(statement if connect is dbapi.connect else text(statement))
        publish(1)
        if end:
            getattr(connection, end)()

    run = succeed(code)
    connections[0].close()
    assert len(run.published) == is_sent
    assert ["without a commit" in line.text for line in run.logs] == [True] * (end == "close" and not is_sent)


def test_a_session_that_reads_keeps_its_message() -> None:
    def code() -> None:
        with Session() as session:
            publish(session.get(Counter, 1).id)
        with suppress(KeyError), Session() as session:
            publish(session.get(Counter, 2).id)
            raise KeyError

    async def async_code() -> None:
        async with AsyncSession() as session:
            publish((await session.get(Counter, 1)).id)

    assert (list_published(code), list_published(async_code)) == ([1, 2], [1])


def test_autocommit_mode_has_no_transaction() -> None:
    def code() -> None:
        with Session(bind=engine.execution_options(isolation_level="AUTOCOMMIT")) as session:
            session.execute(text(increment(0)))
            publish(1)
            session.rollback()

    assert list_published(code) == [1]


def test_a_rollback_cannot_drop_another_tasks_message() -> None:
    async def fail_late(has_published: asyncio.Event) -> None:
        async with AsyncSession.begin() as session:
            publish(1)
            await has_published.wait()
            await session.rollback()

    async def code() -> None:
        has_published = asyncio.Event()
        task = asyncio.create_task(fail_late(has_published))
        await asyncio.sleep(0)
        publish(2)
        has_published.set()
        await task

    run = deliver(code)
    assert (run.kind, "of a concurrent task" in run.text) == ("sql-overlap", True)


def test_uncommitted_changes_fail_the_run(server: Any) -> None:
    connection = dbapi.connect()
    run = deliver(lambda: connection.execute(increment(0)).close())
    assert (run.kind, "was still open" in run.text) == ("sql-aborted", True)
    succeed(connection.commit)
    assert read_counters(server) == [0, 0, 0]


@pytest.mark.parametrize("first", [READ, increment(0)])
@pytest.mark.parametrize(
    "second",
    [lambda: Session().get(Counter, 1), lambda: dbapi.connect(autocommit=True).execute(READ), lambda: db.one(READ)],
)
def test_synchronous_code_cannot_use_a_second_connection(server: Any, first: str, second: Callable[[], Any]) -> None:
    def code() -> None:
        with Session.begin() as session, suppress(Exception):
            session.execute(text(first))
            second()

    run = deliver(code)
    assert (run.kind, "could not wait" in run.text) == ("sql-overlap", True)
    assert read_counters(server) == [0, 0, 0]


@pytest.mark.parametrize("seed", range(SEED, SEED + (200 if os.environ.get("SPRAG_SOAK") else 3)))
def test_generated_transactions_match_a_real_connection(server: Any, seed: int) -> None:
    with psycopg.connect(URL, autocommit=True) as connection:
        expected = (run_statements(connection, seed, 150), read_counters(server))
    server.execute(RESET)
    trace: list[Any] = []
    succeed(lambda: trace.extend(run_statements(dbapi.connect(autocommit=True), seed, 150)))
    assert (trace, read_counters(server)) == expected


def test_a_dropped_session_does_not_block() -> None:
    def code() -> None:
        Session().get(Counter, 0)
        with Session() as session:
            publish(session.get(Counter, 1).id)

    assert list_published(code) == [1]


async def increment_with_session() -> None:
    async with AsyncSession() as session:
        counter = await session.get(Counter, 0)
        await asyncio.sleep(0)
        counter.value += 1
        await session.commit()


async def increment_with_connection() -> None:
    async with async_engine.begin() as connection:
        value = await connection.scalar(text(READ))
        await asyncio.sleep(0)
        await connection.execute(text(f"UPDATE counters SET value = {value + 1} WHERE id = 0"))


async def increment_with_psycopg() -> None:
    async with await dbapi.AsyncConnection.connect() as connection, connection.transaction():
        (value,) = await (await connection.execute(READ)).fetchone()
        await asyncio.sleep(0)
        await connection.execute(f"UPDATE counters SET value = {value + 1} WHERE id = 0")


INCREMENTS = [increment_with_session, increment_with_connection, increment_with_psycopg]


def test_tasks_wait_for_the_open_transaction(server: Any) -> None:
    async def code() -> None:
        async with AsyncSession.begin() as session:
            await session.execute(text(increment(0)))
            tasks = [asyncio.create_task(function()) for function in INCREMENTS * 3]
            # Another task can use the transaction's own session.
            await asyncio.create_task(session.execute(text(increment(1))))
            async with AsyncSession():
                await asyncio.sleep(0)
        await asyncio.gather(*tasks)

    succeed(code)
    assert read_counters(server) == [10, 1, 0]


@pytest.mark.parametrize("second", INCREMENTS)
@pytest.mark.parametrize("timeout", [None, 3600])
def test_a_wait_that_cannot_end_fails_the_run(second: Callable[[], Any], timeout: int | None) -> None:
    async def code() -> None:
        async with asyncio.timeout(timeout), AsyncSession.begin() as session:
            await session.execute(text(READ))
            await asyncio.gather(second(), return_exceptions=True)

    run = deliver(code)
    assert (run.kind, "could not wait" in run.text) == ("sql-overlap", True)


def test_polling_for_a_waiting_task_fails_before_the_time_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    remaining = iter(range(5000, 0, -100))
    monkeypatch.setattr("sprag.testing._context.remaining", lambda: next(remaining))

    async def code() -> None:
        async with AsyncSession.begin() as session:
            await session.execute(text(READ))
            task = asyncio.create_task(increment_with_session())
            while not task.done():
                await asyncio.sleep(0)

    assert deliver(code).kind == "sql-overlap"


@pytest.mark.parametrize("second", INCREMENTS)
def test_a_waiting_task_can_time_out(server: Any, second: Callable[[], Any]) -> None:
    async def code() -> None:
        async with AsyncSession.begin() as session:
            await session.execute(text(increment(1)))
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(second(), 0.001)
        await second()

    succeed(code)
    assert read_counters(server) == [1, 1, 0]


def test_a_transaction_sends_no_savepoint_and_keeps_the_earlier_one_of_sprag_sql(server: Any) -> None:
    def job() -> None:
        with Session.begin() as session:
            session.execute(text(increment(0)))
        db.execute("SAVEPOINT a")
        with Session.begin() as session, session.begin_nested():
            session.execute(text(increment(1)))
        db.execute("ROLLBACK TO a")

    commands = [statement.text.split()[0] for statement in succeed(job).statements]
    # The suite's schema has a deferred constraint, and functions that change settings.
    own = [command for command in commands if command not in ("SET", "RESET", "SELECT", "WITH")]
    assert own == ["UPDATE", "SAVEPOINT", "UPDATE", "ROLLBACK"]
    assert read_counters(server) == [1, 0, 0]
