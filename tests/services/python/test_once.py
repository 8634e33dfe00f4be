"""The adapters of `once`, on SQLite and on the PostgreSQL database in DATABASE_URL, whose tables these tests drop."""

import asyncio
import logging
import os
import socket
import sqlite3
import tempfile
import threading
import unittest
from collections import deque
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import closing, contextmanager, nullcontext, suppress
from datetime import timedelta
from functools import partial
from typing import Any
from unittest.mock import patch

import django.db
import psycopg
import psycopg2.extras
from drivers import configure_django, to_sqlalchemy_url
from sprag_client import Message
from sprag_client.service import Database, Delivery, Service, create_tables, purge, schema
from sprag_client.service._sqlite_queue import _queues
from sprag_client.service.dbapi import Psycopg, Psycopg2, Sqlite
from sprag_client.service.django import Django
from sprag_client.service.sqlalchemy import AsyncSQLAlchemy, SQLAlchemy, _InGreenlet
from sqlalchemy import create_engine, event, text
from sqlalchemy.exc import IntegrityError
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column, scoped_session, sessionmaker

POSTGRESQL = os.environ["DATABASE_URL"]
INSERT = "INSERT INTO writes VALUES (1)"
BACKLOG = 40


class Base(DeclarativeBase):
    pass


class Write(Base):
    __tablename__ = "writes"
    n: Mapped[int] = mapped_column(primary_key=True)


def setUpModule() -> None:
    # The tests raise many exceptions on purpose.
    logging.getLogger("sprag_client.service").addHandler(logging.NullHandler())
    configure_django(POSTGRESQL)


def crash() -> None:
    raise RuntimeError("crash")


def handle(handler: Callable[[Delivery], object]) -> dict[str, Any]:
    service = Service()
    service.on("Test")(handler)
    return service.invoke(Message("Test", id="m", session="s"))


def once(database: Database, *steps: Callable[[], object]) -> str:
    """Returns the kind of the failure, or else the result."""
    result = handle(lambda delivery: delivery.once(database, lambda: [step() for step in steps]))
    return result.get("kind", result["result"])


@contextmanager
def observe_queue(adapter: type[Database]) -> Iterator[Callable[[], None]]:
    """Yields a function that returns once all other jobs of the backlog are in the queue for SQLite.

    They wait there without a limit, because a busy machine can stall the running job for any length of time.
    """
    wait, waiting, is_full = adapter._wait, [], threading.Event()

    def wait_without_limit(database: Database, turn: Future[None], _: float) -> None:
        waiting.append(turn)
        if len(waiting) >= BACKLOG - 1:
            is_full.set()
        wait(database, turn, None)

    def await_backlog() -> None:
        assert is_full.wait(60), f"only {len(waiting)} jobs have waited for their turn"

    with patch.object(adapter, "_wait", wait_without_limit):
        yield await_backlog


class Fixture(unittest.TestCase):
    is_sqlite = False

    def setUp(self) -> None:
        if self.is_sqlite:
            self.path = f"{self.enterContext(tempfile.TemporaryDirectory())}/db"
            self.url, self.observer = f"sqlite:{self.path}", sqlite3.connect(self.path, isolation_level=None)
        else:
            self.url, self.observer = POSTGRESQL, psycopg.connect(POSTGRESQL, autocommit=True)
        self.addCleanup(self.observer.close)
        self.drop("writes", "sprag_markers", "sprag_fences")
        self.observer.execute("CREATE TABLE writes (n integer)")
        create_tables(Sqlite(self.observer) if self.is_sqlite else Psycopg(self.observer))

    def drop(self, *tables: str) -> None:
        for table in tables:
            self.observer.execute(f"DROP TABLE IF EXISTS {table}")

    def count(self, table: str = "writes") -> int:
        return self.observer.execute(f"SELECT count(*) FROM {table}").fetchall()[0][0]

    def engine(self, **options: Any) -> Any:
        engine = create_engine(to_sqlalchemy_url(self.url), **options)
        self.addCleanup(engine.dispose)
        return engine


class Adapter:
    """A subclass's `connect` sets `connection` and `execute`, and returns the adapter's constructor."""

    #: The results of a job that writes, commits and writes again, and of its retry after it crashed at that point.
    after_commit = ("done", "done")

    def setUp(self) -> None:
        super().setUp()
        self.adapter = self.connect()

    def write(self) -> None:
        self.execute(INSERT)

    def commit(self) -> None:
        self.connection.commit()

    def close(self) -> None:
        self.connection.close()

    @contextmanager
    def transaction(self) -> Iterator[None]:
        self.execute("BEGIN")
        yield
        self.execute("COMMIT")

    def test_job_runs_once(self) -> None:
        self.assertEqual(once(self.adapter(), self.write, crash), "exception")
        self.assertEqual([once(self.adapter(), self.write) for _ in range(2)], ["done", "done"])
        self.assertEqual(self.count(), 1)

    def test_missing_table(self) -> None:
        for table in ("sprag_fences", "sprag_markers"):
            self.drop(table)
            self.assertEqual(once(self.adapter(), self.write), "once-setup")
        create_tables(self.adapter())
        self.assertEqual((once(self.adapter(), self.write), self.count()), ("done", 1))

    def test_own_commit(self) -> None:
        result = once(self.adapter(), self.write, self.commit, self.write)
        self.assertEqual((result, self.count()), (self.after_commit[0], 2 if result == "done" else 0))

    def test_crash_after_own_commit(self) -> None:
        self.assertEqual(once(self.adapter(), self.write, self.commit, crash), "exception")
        self.assertEqual((once(self.adapter(), self.write), self.count()), (self.after_commit[1], 1))

    def test_own_rollback(self) -> None:
        result = once(self.adapter(), self.write, self.connection.rollback, self.write)
        self.assertIn(result, ("once-aborted", "exception"))
        self.assertEqual((self.count(), self.count("sprag_markers")), (0, 0))

    def test_join_needs_a_transaction(self) -> None:
        result = handle(lambda delivery: delivery.once(self.adapter(join=True), self.write))
        self.assertIn("no transaction to join", result["text"])

    def test_open_transaction_needs_join(self) -> None:
        with self.transaction():
            self.assertEqual(once(self.adapter(), self.write), "exception")
        self.assertEqual(self.count(), 0)

    def test_joined_transaction_commits(self) -> None:
        def join(delivery: Delivery) -> None:
            with self.transaction():
                delivery.once(self.adapter(join=True), self.write)
                self.assertEqual(self.count(), 0)

        self.assertEqual((handle(join), self.count()), ({"result": "done"}, 1))

    def test_joined_transaction_that_is_still_open_fails(self) -> None:
        with self.transaction():
            self.assertIn(once(self.adapter(join=True), self.write), ("once-aborted", "exception"))

    def test_joined_transaction_that_is_lost_after_once_fails(self) -> None:
        def join(delivery: Delivery) -> None:
            with self.transaction():
                delivery.once(self.adapter(join=True), self.write)
                # PostgreSQL turns the commit of an aborted transaction into a rollback, without an error.
                with suppress(Exception):
                    self.execute("DELETE FROM sprag_markers" if self.is_sqlite else "SELECT 1 / 0")

        self.assertEqual(handle(join).get("kind"), "once-aborted")

    def test_commit_is_confirmed_after_the_connection_has_closed(self) -> None:
        def join(delivery: Delivery) -> None:
            with self.transaction():
                delivery.once(self.adapter(join=True), self.write)
            self.close()

        self.assertEqual(handle(join), {"result": "done"})

    def test_failed_job_cannot_be_committed_by_the_application(self) -> None:
        def catch_and_commit(delivery: Delivery) -> None:
            with self.transaction(), suppress(RuntimeError):
                delivery.once(self.adapter(join=True), lambda: (self.write(), crash()))

        self.assertEqual(handle(catch_and_commit)["text"], "crash")
        self.assertEqual((self.count(), self.count("sprag_markers")), (0, 0))

    def test_purge(self) -> None:
        rows = ",".join(f"('{n}', {n})" for n in range(2001))
        self.assertEqual(once(self.adapter(), self.write), "done")
        self.observer.execute(f"INSERT INTO sprag_markers (marker, dispatched) VALUES {rows}")
        self.assertEqual(purge(self.adapter(), timedelta(days=365_000)), 0)
        self.assertEqual((purge(self.adapter()), self.count("sprag_markers")), (2001, 1))


class WithPsycopg(Adapter, Fixture):
    after_commit = ("exception", "done")
    autocommit = False

    def connect(self) -> Any:
        options = {"autocommit": self.autocommit, "row_factory": psycopg.rows.dict_row}
        self.connection = self.enterContext(closing(psycopg.connect(self.url, **options)))
        self.execute, self.transaction = self.connection.execute, self.connection.transaction
        return lambda **options: Psycopg(self.connection, **options)

    def test_rollback_exception(self) -> None:
        def roll_back() -> None:
            raise psycopg.Rollback

        self.assertEqual(once(self.adapter(), self.write, roll_back), "once-aborted")


class WithPsycopgAutocommit(WithPsycopg):
    autocommit = True


class WithPsycopg2(Adapter, Fixture):
    after_commit = ("done", "once-incomplete")
    autocommit = False

    def connect(self) -> Any:
        connection = psycopg2.connect(self.url, cursor_factory=psycopg2.extras.RealDictCursor)
        connection.autocommit = self.autocommit
        self.connection, self.execute = self.enterContext(closing(connection)), connection.cursor().execute
        return lambda **options: Psycopg2(connection, **options)

    def tearDown(self) -> None:
        self.assertEqual(self.connection.autocommit, self.autocommit)


class WithPsycopg2Autocommit(WithPsycopg2):
    autocommit = True


class WithSqlite(Adapter, Fixture):
    is_sqlite = True
    after_commit = ("done", "once-incomplete")
    isolation_level = ""

    def connect(self) -> Any:
        self.connection = self.enterContext(closing(sqlite3.connect(self.path, isolation_level=self.isolation_level)))
        self.connection.row_factory = lambda cursor, row: {"row": row}
        self.execute = self.connection.execute
        return lambda **options: Sqlite(self.connection, **options)

    def test_cached_statement_does_not_commit_after_a_caught_rollback(self) -> None:
        def insert_each() -> None:
            for n in (1, 1, 2):
                with suppress(sqlite3.IntegrityError):
                    self.execute("INSERT OR ROLLBACK INTO writes VALUES (?)", [n])

        def join(delivery: Delivery) -> None:
            self.execute("BEGIN")
            delivery.once(self.adapter(join=True), insert_each)

        self.observer.execute("CREATE UNIQUE INDEX numbers ON writes (n)")
        self.assertEqual([once(self.adapter(), insert_each), handle(join)["kind"]], ["once-aborted"] * 2)
        self.assertEqual(self.count(), 0)

    def close(self) -> None:
        self.tearDown()
        self.connection.close()
        self.connect()

    def tearDown(self) -> None:
        self.assertEqual(self.connection.isolation_level, self.isolation_level)


class WithSqliteAutocommit(WithSqlite):
    isolation_level = None


class WithConnection(Adapter, Fixture):
    def open(self, engine: Any) -> Any:
        return self.enterContext(engine.connect())

    def connect(self) -> Any:
        self.connection = self.open(self.engine())
        self.execute, self.transaction = lambda sql: self.connection.execute(text(sql)), self.connection.begin
        return lambda **options: SQLAlchemy(self.connection, **options)

    def test_autocommit_is_refused(self) -> None:
        database = SQLAlchemy(self.open(self.engine(isolation_level="AUTOCOMMIT")))
        self.assertIn("AUTOCOMMIT", handle(lambda delivery: delivery.once(database, crash))["text"])

    def test_commit_after_rollback_applies_nothing(self) -> None:
        def join(delivery: Delivery) -> None:
            self.execute("SELECT 1")
            steps = (self.connection.rollback, self.write, self.commit)
            delivery.once(self.adapter(join=True), lambda: [step() for step in steps])

        self.assertEqual((handle(join)["kind"], self.count()), ("once-aborted", 0))


class WithSession(WithConnection):
    def open(self, engine: Any) -> Any:
        session = scoped_session(sessionmaker(engine, autoflush=False))
        self.addCleanup(session.remove)
        return session


class WithSessionOnSqlite(WithSession):
    is_sqlite = True


class WithDjango(Adapter, Fixture):
    after_commit = ("exception", "done")

    def connect(self) -> Any:
        self.addCleanup(django.db.connection.close)
        self.connection, self.transaction = django.db.transaction, django.db.transaction.atomic
        self.execute = lambda sql: django.db.connection.cursor().execute(sql)
        return Django

    def close(self) -> None:
        django.db.connection.close()

    def test_commit_is_confirmed_for_an_async_handler(self) -> None:
        def join(delivery: Delivery) -> None:
            with closing(django.db.connection), self.transaction():
                delivery.once(Django(join=True), self.write)

        self.assertEqual(handle(lambda delivery: asyncio.to_thread(join, delivery)), {"result": "done"})

    def test_on_commit_in_the_job_is_refused(self) -> None:
        def handler(delivery: Delivery, join: bool) -> None:
            with self.transaction() if join else nullcontext(), suppress(Exception):
                delivery.once(Django(join=join), lambda: (self.write(), django.db.transaction.on_commit(crash)))

        for join in (False, True):
            result = handle(partial(handler, join=join))
            self.assertEqual((result["kind"], self.count(), self.count("sprag_markers")), ("once-refused", 0, 0))
            self.assertIn("on_commit(crash)", result["text"])

    def test_on_commit_that_its_savepoint_has_dropped_is_allowed(self) -> None:
        def job() -> None:
            with suppress(RuntimeError), self.transaction():
                django.db.transaction.on_commit(crash)
                crash()

        self.assertEqual(once(Django(), job), "done")

    def test_on_commit_before_a_joined_job_runs_but_cannot_publish(self) -> None:
        def handler(delivery: Delivery) -> None:
            with self.transaction():
                django.db.transaction.on_commit(lambda: delivery.publish("mail", "Receipt"), robust=True)
                delivery.once(Django(join=True), self.write)

        with self.assertLogs("django.db.backends.base"):
            self.assertEqual((handle(handler)["kind"], self.count()), ("after-once", 1))

    def test_expired_connection_is_closed(self) -> None:
        self.execute("SELECT 1")
        django.db.connection.connection.close()
        self.assertEqual(once(Django(), self.write), "done")
        self.assertIsNone(django.db.connection.connection)

    def test_manual_transaction_is_refused(self) -> None:
        django.db.transaction.set_autocommit(False)
        self.assertEqual([once(Django(join=join), self.write) for join in (False, True)], ["exception"] * 2)


class CommitCheck(Fixture):
    def test_search_path_of_the_joined_transaction(self) -> None:
        def join(delivery: Delivery) -> None:
            with psycopg.connect(self.url) as connection:
                connection.execute('CREATE SCHEMA "Tenant"; SET LOCAL search_path = "Tenant"')
                create_tables(Psycopg(connection, join=True))
                delivery.once(Psycopg(connection, join=True), lambda: None)

        self.addCleanup(self.observer.execute, 'DROP SCHEMA IF EXISTS "Tenant" CASCADE')
        self.assertEqual(handle(join), {"result": "done"})

    def test_search_path_of_a_purge_after_the_commit(self) -> None:
        def join(delivery: Delivery) -> None:
            with psycopg.connect(self.url) as connection:
                connection.isolation_level = psycopg.IsolationLevel.SERIALIZABLE
                connection.execute('CREATE SCHEMA "Tenant"; SET LOCAL search_path = "Tenant"')
                create_tables(Psycopg(connection, join=True))
                connection.execute("INSERT INTO sprag_fences VALUES ('expired', 1)")
                delivery.once(Psycopg(connection, join=True), lambda: None)

        self.addCleanup(self.observer.execute, 'DROP SCHEMA IF EXISTS "Tenant" CASCADE')
        self.assertEqual((handle(join), self.count('"Tenant".sprag_fences')), ({"result": "done"}, 1))

    def test_unreadable_marker_is_not_a_success(self) -> None:
        def join(delivery: Delivery) -> None:
            with psycopg.connect(self.url) as connection, connection.transaction():
                delivery.once(Psycopg(connection, join=True), lambda: None)
            self.drop("sprag_markers")

        self.assertEqual(handle(join)["result"], "failed")

    def test_in_memory_database(self) -> None:
        connection = self.enterContext(closing(sqlite3.connect(":memory:")))
        create_tables(Sqlite(connection))

        def join(delivery: Delivery, end: Callable[[], None]) -> None:
            connection.execute("BEGIN")
            delivery.once(Sqlite(connection, join=True), lambda: None)
            end()

        self.assertEqual(handle(lambda it: join(it, connection.rollback)).get("kind"), "once-aborted")
        self.assertEqual(handle(lambda it: join(it, connection.commit)), {"result": "done"})


class JobEffects(Fixture):
    def test_effect_from_a_worker_rolls_back_even_if_its_error_is_ignored(self) -> None:
        def handler(delivery: Delivery) -> None:
            def job() -> None:
                with ThreadPoolExecutor() as workers:
                    workers.submit(delivery.publish, "mail", "Mail")

            delivery.once(Psycopg(self.observer), job)

        self.assertIn("outside the job", handle(handler).get("text", ""))
        self.assertEqual(self.count("sprag_markers"), 0)


class SessionHooks(Fixture):
    def run_job(self, hook: str, is_registered_by_job: bool = False) -> dict[str, Any]:
        def handler(delivery: Delivery) -> None:
            def register() -> None:
                event.listen(session, hook, lambda *_: delivery.publish("mail", "Receipt"), once=True)

            with Session(self.engine()) as session:
                if not is_registered_by_job:
                    register()
                job = [partial(session.add, Write(n=1)), *[register] * is_registered_by_job]
                delivery.once(SQLAlchemy(session), lambda: [step() for step in job])

        return handle(handler)

    def test_message_from_the_last_flush_is_stored(self) -> None:
        for _ in range(2):
            self.assertEqual(self.run_job("after_flush")["publish"], [{"entity": "mail", "type": "Receipt"}])

    def test_message_from_a_commit_hook_fails(self) -> None:
        self.assertEqual((self.run_job("before_commit")["kind"], self.count()), ("after-once", 0))
        self.assertEqual((self.run_job("after_commit")["kind"], self.count()), ("after-once", 1))

    def test_commit_hook_of_the_job_is_refused(self) -> None:
        self.assertEqual((self.run_job("after_commit", True)["kind"], self.count()), ("once-refused", 0))


class AfterOnce(Fixture):
    def test_failure_of_once_stands_if_the_handler_then_publishes(self) -> None:
        def handler(delivery: Delivery) -> None:
            with suppress(Exception):
                delivery.once(Psycopg(self.observer), crash)
            delivery.publish("mail", "PaymentFailed")

        self.assertEqual(once(Psycopg(self.observer)), "done")
        self.observer.execute("UPDATE sprag_markers SET outcome = NULL")
        self.assertEqual(handle(handler)["kind"], "once-incomplete")


class Digests(Fixture):
    def test_invoke_reports_another_message_with_the_same_id(self) -> None:
        service = Service()
        service.on("*")(lambda delivery: delivery.once(Psycopg(self.observer), lambda: None))
        for type, body, session in (("A", 1, "s"), ("B", 1, "s"), ("A", 2, "s"), ("A", 1, None), ("A", 1, "s")):
            result = service.invoke(Message(type, body, id="m", session=session))
            self.assertEqual(result.get("kind"), None if (type, body, session) == ("A", 1, "s") else "once-conflict")


class SqliteQueue(Fixture):
    is_sqlite = True

    def drain(self, connect: Callable[[], Any], adapter: Callable[[Any], Database]) -> None:
        service, await_backlog = Service(), self.enterContext(observe_queue(Database))

        @service.on("Test")
        def handler(delivery: Delivery) -> None:
            with closing(connect()) as connection:
                delivery.once(adapter(connection), await_backlog)

        with ThreadPoolExecutor(BACKLOG) as threads:
            results = list(threads.map(lambda _: service.invoke(Message("Test")), range(BACKLOG)))
        self.assertEqual(results, [{"result": "done"}] * BACKLOG)

    def test_limit_starts_again_whenever_the_queue_moves(self) -> None:
        self.assertEqual(self.run_behind_three_jobs(finishing=3), ("done", [1, 1, 1]))
        self.assertEqual(self.run_behind_three_jobs(finishing=1), ("wait", [1, 1]))

    def run_behind_three_jobs(self, finishing: int) -> tuple[str, list[float]]:
        """Each wait uses up its limit, and one job finishes meanwhile. Returns the result and the limits."""
        queue, limits = deque(Future() for _ in range(3)), []

        def wait(_: Database, turn: Future[None], seconds: float) -> None:
            limits.append(seconds)
            if len(limits) <= finishing:
                queue.popleft()
                queue[0].set_result(None)

        database = Sqlite(self.observer)
        with patch.dict(_queues, {database._sqlite_path(): queue}), patch.object(Database, "_wait", wait):
            return once(database), limits

    def test_backlog_with_sqlite3(self) -> None:
        self.drain(lambda: sqlite3.connect(self.path), Sqlite)

    def test_backlog_with_sqlalchemy(self) -> None:
        self.drain(sessionmaker(self.engine(pool_size=40)), SQLAlchemy)

    def test_stalled_queue_waits(self) -> None:
        other, results = self.enterContext(closing(sqlite3.connect(self.path))), []

        def wait_behind_this_job() -> None:
            results.append(handle(lambda it: it.once(Sqlite(other), crash)))

        self.assertEqual(once(Sqlite(self.observer), wait_behind_this_job), "done")
        self.assertEqual(results[0]["result"], "wait")
        self.assertIn("another message's job", results[0]["text"])
        self.assertEqual(once(Sqlite(other)), "done")


class Tables(Fixture):
    def test_schema(self) -> None:
        self.drop("sprag_markers", "sprag_fences")
        self.observer.execute(schema("postgresql"))
        self.assertEqual(once(Psycopg(self.observer)), "done")
        self.assertRaisesRegex(ValueError, "not mysql", schema, "mysql")

    def test_concurrent_creation(self) -> None:
        self.drop("sprag_markers", "sprag_fences")
        barrier = threading.Barrier(8)

        def create(_: int) -> None:
            with psycopg.connect(self.url) as connection:
                barrier.wait(60)
                create_tables(Psycopg(connection))

        with ThreadPoolExecutor(8) as threads:
            list(threads.map(create, range(8)))
        self.assertEqual(self.count("sprag_markers"), 0)

    def test_creation_does_not_wait_for_a_running_job(self) -> None:
        self.observer.execute("SET lock_timeout = '1s'")
        with psycopg.connect(self.url) as connection:
            self.assertEqual(once(Psycopg(connection), lambda: create_tables(Psycopg(self.observer))), "done")


class Statements(Fixture):
    def test_usual_path_adds_only_begin_and_finish(self) -> None:
        service, statements = Service(), []

        class Recorder(psycopg.Cursor):
            def execute(self, query: str, *arguments: Any) -> Any:
                statements.append(query.split()[0])
                return super().execute(query, *arguments)

        session = self.enterContext(Session(self.engine(connect_args={"cursor_factory": Recorder})))
        service.on("Test")(lambda it: it.once(SQLAlchemy(session), lambda: session.add(Write(n=it.json()))))
        for n in (1, 2):
            statements.clear()
            self.assertEqual(service.invoke(Message("Test", n)), {"result": "done"})
        self.assertEqual(statements, ["WITH", "INSERT", "INSERT"])

    def test_psycopg_prepares_only_the_statements_of_the_application(self) -> None:
        connection = self.enterContext(closing(psycopg.connect(self.url, autocommit=True, prepare_threshold=0)))
        for _ in range(2):
            self.assertEqual(once(Psycopg(connection), partial(connection.execute, INSERT)), "done")
        prepared = connection.execute("SELECT statement FROM pg_prepared_statements", prepare=False).fetchall()
        self.assertEqual(prepared, [(INSERT,)])


class Errors(Fixture):
    def test_lost_connection_is_transient_and_replaced(self) -> None:
        def terminate() -> None:
            self.observer.execute(
                "SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity WHERE application_name = 'lost'"
                " AND datname = current_database()"
            )

        for driver in ("psycopg", "psycopg2"):
            engine = create_engine(to_sqlalchemy_url(self.url, driver), connect_args={"application_name": "lost"})
            self.addCleanup(engine.dispose)
            database = SQLAlchemy(self.enterContext(Session(engine)))
            self.observer.execute("DELETE FROM sprag_markers")
            self.assertEqual([once(database, terminate), once(database)], ["transient", "done"])
            terminate()
            self.assertEqual([once(database), once(database)], ["transient", "done"])

    def test_refused_connection(self) -> None:
        with socket.socket() as reserved:
            reserved.bind(("127.0.0.1", 0))
            url = f"postgres://127.0.0.1:{reserved.getsockname()[1]}/none"
            for connect in (psycopg.connect, psycopg2.connect):
                self.assertEqual(handle(lambda _, connect=connect: connect(url))["result"], "transient")
            self.assertEqual(once(SQLAlchemy(Session(create_engine(to_sqlalchemy_url(url))))), "transient")
            session = AsyncSession(create_async_engine(to_sqlalchemy_url(url, "asyncpg")))
            self.assertEqual(handle(lambda it: it.once_async(AsyncSQLAlchemy(session), crash))["result"], "transient")

    def test_pool_timeout(self) -> None:
        engine = self.engine(pool_size=1, max_overflow=0, pool_timeout=0)
        with engine.connect():
            self.assertEqual(once(SQLAlchemy(Session(engine))), "transient")

    def test_async_mistakes(self) -> None:
        async def job() -> None:
            crash()

        async def block(delivery: Delivery) -> None:
            delivery.once(Psycopg(self.observer), crash)

        async def forget_await(delivery: Delivery) -> None:
            delivery.once_async(AsyncSQLAlchemy(AsyncSession()), job).close()

        coroutine = self.enterContext(closing(job()))
        for handler, expected in (
            (block, "would block the event loop"),
            (forget_await, "await it"),
            (lambda it: it.once(Psycopg(self.observer), lambda: coroutine), "before it had run"),
            (lambda it: it.once(self.observer, crash), "needs an adapter"),
            (lambda it: it.once_async(Psycopg(self.observer), job), "needs AsyncSQLAlchemy"),
        ):
            self.assertIn(expected, handle(handler)["text"])
        self.assertEqual(self.count("sprag_markers"), 0)


class WithAsyncpg(Fixture, unittest.IsolatedAsyncioTestCase):
    driver = "asyncpg"

    async def asyncSetUp(self) -> None:
        # asyncpg does not take libpq's `sslmode`.
        url = to_sqlalchemy_url(self.url.partition("?")[0], self.driver, self.driver)
        self.async_engine, self.service = create_async_engine(url), Service()
        self.addAsyncCleanup(self.async_engine.dispose)

    async def test_joined_commit_is_confirmed(self) -> None:
        @self.service.on("Commit", "Close")
        async def handler(delivery: Delivery) -> None:
            async with AsyncSession(self.async_engine) as session:
                await session.begin()
                await delivery.once_async(AsyncSQLAlchemy(session, join=True), lambda: session.execute(text(INSERT)))
                if delivery.type == "Commit":
                    await session.commit()

        self.assertEqual((await self.service.invoke_async(Message("Close"))).get("kind"), "once-aborted")
        self.assertEqual((await self.service.invoke_async(Message("Commit")), self.count()), ({"result": "done"}, 1))

    async def test_only_the_tasks_of_the_job_add_effects_while_it_runs(self) -> None:
        @self.service.on("Inside", "Outside")
        async def handler(delivery: Delivery) -> None:
            started = asyncio.Event()

            async def publish() -> None:
                await started.wait()
                delivery.publish("mail", "Mail")

            async def job() -> None:
                started.set()
                await asyncio.wait([outside or asyncio.create_task(publish())])

            outside = asyncio.create_task(publish()) if delivery.type == "Outside" else None
            async with AsyncSession(self.async_engine) as session:
                await asyncio.gather(delivery.once_async(AsyncSQLAlchemy(session), job), return_exceptions=True)
            if outside:
                await outside

        self.assertIn("outside the job", (await self.service.invoke_async(Message("Outside"))).get("text", ""))
        self.assertEqual(self.count("sprag_markers"), 0)
        for _ in range(2):
            self.assertEqual(len((await self.service.invoke_async(Message("Inside", id="m")))["publish"]), 1)

    async def test_job_runs_once(self) -> None:
        engine, service = self.async_engine, self.service

        @service.on("Session", "Connection")
        async def handler(delivery: Delivery) -> None:
            async def job() -> None:
                await target.execute(text(INSERT))
                await target.commit()
                delivery.reply("Written", json=delivery.attempt)
                if delivery.attempt == 1:
                    crash()

            async with AsyncSession(engine) if delivery.type == "Session" else engine.connect() as target:
                await delivery.once_async(AsyncSQLAlchemy(target), job)

        for type in ("Session", "Connection"):
            results = [await service.invoke_async(Message(type, id=type, session="s"), attempt=n) for n in (1, 2, 3)]
            self.assertEqual([it.get("text") or it["reply"]["data"] for it in results], ["crash", 2, 2])
        self.assertEqual(self.count(), 2)
        self.drop("sprag_markers")
        self.assertEqual((await service.invoke_async(Message("Session")))["kind"], "once-setup")


class WithAsyncPsycopg(WithAsyncpg):
    driver = "psycopg"


class WithAiosqlite(WithAsyncpg):
    is_sqlite = True
    driver = "aiosqlite"

    async def test_backlog(self) -> None:
        await_backlog = self.enterContext(observe_queue(_InGreenlet))

        @self.service.on("Test")
        async def handler(delivery: Delivery) -> None:
            async with AsyncSession(self.async_engine) as session:
                await delivery.once_async(AsyncSQLAlchemy(session), lambda: asyncio.to_thread(await_backlog))

        results = await asyncio.gather(*(self.service.invoke_async(Message("Test")) for _ in range(BACKLOG)))
        self.assertEqual(results, [{"result": "done"}] * BACKLOG)

    async def test_nothing_commits_after_a_caught_rollback(self) -> None:
        self.observer.execute("CREATE UNIQUE INDEX numbers ON writes (n)")

        @self.service.on("Test")
        async def handler(delivery: Delivery) -> None:
            async def job() -> None:
                with suppress(IntegrityError):
                    await session.execute(text("INSERT OR ROLLBACK INTO writes VALUES (1), (1)"))
                await session.execute(text(f"WITH unused AS (SELECT 1) {INSERT}"))

            async with AsyncSession(self.async_engine) as session:
                await delivery.once_async(AsyncSQLAlchemy(session), job)

        self.assertEqual(
            ((await self.service.invoke_async(Message("Test")))["kind"], self.count()), ("once-aborted", 0)
        )
