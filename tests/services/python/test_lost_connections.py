"""Ends a job's connection between any two statements. However the job goes on, nothing commits without its marker."""

import itertools
import sqlite3
import time
import unittest
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, closing, contextmanager, nullcontext, suppress
from dataclasses import dataclass
from functools import partial
from typing import Any

import asyncpg
import django.db
import psycopg
import psycopg2
import test_once
from drivers import run_statement, to_sqlalchemy_url
from sprag_client import Message
from sprag_client.service import Database, Delivery, Service, failed
from sprag_client.service.dbapi import Psycopg, Psycopg2, Sqlite
from sprag_client.service.django import Django
from sprag_client.service.driver import AsyncDriver, Driver
from sprag_client.service.sqlalchemy import AsyncSQLAlchemy, SQLAlchemy
from sqlalchemy import create_engine, text
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session, scoped_session, sessionmaker
from test_once import INSERT, Fixture, handle, once

from host import LIMIT

setUpModule = test_once.setUpModule
WRITES = 2
Action = Callable[[], object]


@dataclass
class Client:
    database: Database
    write: Action
    commit: Action
    recoveries: dict[str, list[Action]]
    """What an application may do with a broken connection before it tries again."""


def attempt(*actions: Action) -> None:
    for action in actions:
        with suppress(Exception):
            action()


class LossFixture(Fixture):
    def terminate(self) -> None:
        """Polls, because PostgreSQL's own wait for a backend's end takes 100 ms."""
        jobs = "FROM pg_stat_activity WHERE datname = current_database() AND state = 'idle in transaction'"
        [(pid, _)] = self.observer.execute(f"SELECT pid, pg_terminate_backend(pid) {jobs}").fetchall()
        deadline = time.monotonic() + LIMIT
        while self.observer.execute("SELECT FROM pg_stat_activity WHERE pid = %s", [pid]).rowcount:
            self.assertLess(time.monotonic(), deadline)

    def assert_rolled_back(self, result: dict[str, Any], expected: str = "transient") -> None:
        counts = self.count(), self.count("sprag_markers")
        self.observer.execute("DELETE FROM writes; DELETE FROM sprag_markers")
        self.assertEqual((result.get("kind", result["result"]), *counts), (expected, 0, 0), result)


class Losses:
    """A subclass's `connect` opens a `Client`, and with `join` also begins and commits a transaction."""

    joins = (False, True)

    def run_job(self, join: bool, job: Callable[[Client], object]) -> dict[str, Any]:
        def handler(delivery: Delivery) -> None:
            with self.connect(join) as client:
                delivery.once(client.database, lambda: job(client))

        return handle(handler)

    def list_recoveries(self) -> list[str]:
        with self.connect(False) as client:
            return list(client.recoveries)

    def test_job_that_recovers_and_goes_on(self) -> None:
        def job(client: Client, position: int, recovery: str) -> None:
            for index in range(WRITES + 1):
                if index == position:
                    self.terminate()
                try:
                    client.write() if index < WRITES else None
                except Exception:
                    attempt(*client.recoveries[recovery], client.write, client.commit)

        for join, position, recovery in itertools.product(self.joins, range(WRITES + 1), self.list_recoveries()):
            with self.subTest(join=join, position=position, recovery=recovery):
                self.assert_rolled_back(self.run_job(join, partial(job, position=position, recovery=recovery)))
        self.assertEqual(self.run_job(False, lambda client: client.write()), {"result": "done"})
        self.assertEqual(self.count(), 1)

    def test_loss_that_only_the_recovery_meets(self) -> None:
        def job(client: Client, recovery: str) -> None:
            client.write()
            self.terminate()
            attempt(*client.recoveries[recovery], client.write, client.commit)

        for join, recovery in itertools.product(self.joins, self.list_recoveries()):
            with self.subTest(join=join, recovery=recovery):
                self.assert_rolled_back(self.run_job(join, partial(job, recovery=recovery)))

    def test_job_that_reports_the_loss_as_its_own_failure(self) -> None:
        def job(client: Client) -> None:
            self.terminate()
            attempt(client.write)
            raise failed("declined", "the payment could not be stored")

        for join in self.joins:
            self.assert_rolled_back(self.run_job(join, job))


class WithPsycopg(Losses, LossFixture):
    driver, adapter = psycopg, Psycopg

    @contextmanager
    def connect(self, join: bool) -> Iterator[Client]:
        with closing(self.driver.connect(self.url)) as connection:
            if join:
                connection.cursor().execute("SELECT 1")
            recoveries = {"none": [], "rollback": [connection.rollback], "close": [connection.close]}
            write = partial(connection.cursor().execute, INSERT)
            yield Client(self.adapter(connection, join=join), write, connection.commit, recoveries)
            connection.commit()


class WithPsycopg2(WithPsycopg):
    driver, adapter = psycopg2, Psycopg2


class WithDriver(Losses, LossFixture):
    joins = (False,)

    @contextmanager
    def connect(self, join: bool) -> Iterator[Client]:
        def execute(statement: str, parameters: Any = None) -> Any:
            try:
                return run_statement(connection, statement, parameters)
            except psycopg.Error as error:
                # The library does not know the errors of such a driver.
                raise RuntimeError(str(error)) from None

        with closing(psycopg.connect(self.url, autocommit=True)) as connection:
            database = Driver("postgresql", execute, paramstyle="format")
            yield Client(database, partial(execute, INSERT), connection.commit, {"none": []})


class WithSession(Losses, LossFixture):
    driver = "psycopg"

    def setUp(self) -> None:
        super().setUp()
        self.bind = create_engine(to_sqlalchemy_url(self.url, self.driver))
        self.addCleanup(self.bind.dispose)

    @contextmanager
    def connect(self, join: bool) -> Iterator[Client]:
        session = scoped_session(sessionmaker(self.bind))

        def write() -> None:
            session.execute(text(INSERT))

        def write_in_block() -> None:
            with session.begin():
                write()

        def write_in_new_session() -> None:
            with closing(Session(self.bind)) as other:
                other.execute(text(INSERT))
                other.commit()

        recoveries = {
            "none": [],
            "rollback": [session.rollback, write_in_block],
            "close": [session.close, write_in_block],
            "remove": [session.remove],
            "new session": [write, write_in_new_session],
        }
        try:
            if join:
                session.connection()
            yield Client(SQLAlchemy(session, join=join), write, session.commit, recoveries)
            session.commit()
        finally:
            session.remove()

    def test_job_that_ends_a_healthy_transaction_commits_nothing(self) -> None:
        def job(client: Client, recovery: str) -> None:
            attempt(client.write, *client.recoveries[recovery], client.write, client.commit)

        for join, recovery in itertools.product(self.joins, ("rollback", "close", "remove")):
            with self.subTest(join=join, recovery=recovery):
                self.assert_rolled_back(self.run_job(join, partial(job, recovery=recovery)), "once-aborted")

    def test_other_connections_are_refused_only_to_a_job_without_its_own(self) -> None:
        def read() -> None:
            with self.bind.connect() as other:
                counts.append(other.scalar(text("SELECT count(*) FROM writes")))

        def handler(delivery: Delivery) -> None:
            with self.connect(False) as client:
                attempt(lambda: delivery.once(client.database, lambda: (read(), self.terminate(), client.write())))
            read()

        counts: list[int] = []
        self.assert_rolled_back(handle(handler))
        self.assertEqual(counts, [0, 0])


class WithSessionOnPsycopg2(WithSession):
    driver = "psycopg2"


class WithConnection(Losses, LossFixture):
    @contextmanager
    def connect(self, join: bool) -> Iterator[Client]:
        def write() -> None:
            connection.execute(text(INSERT))

        def write_in_block() -> None:
            with connection.begin():
                write()

        with self.engine().connect() as connection:
            transaction = connection.begin() if join else None
            recoveries = {
                "none": [],
                "rollback": [lambda: (transaction or connection).rollback(), write_in_block],
                "close": [connection.close],
            }
            yield Client(SQLAlchemy(connection, join=join), write, lambda: connection.commit(), recoveries)


class WithDjango(Losses, LossFixture):
    @contextmanager
    def connect(self, join: bool) -> Iterator[Client]:
        connection = django.db.connections["default"]

        def write() -> None:
            with connection.cursor() as cursor:
                cursor.execute(INSERT)

        recoveries = {
            "none": [],
            "savepoint": [django.db.transaction.atomic(write)],
            "rollback": [connection.rollback, partial(connection.set_rollback, False)],
            "close": [connection.close],
            "close old": [django.db.close_old_connections],
            "connect": [connection.close, lambda: connection.connect()],
            "forget": [partial(setattr, connection, "connection", None)],
        }
        block: AbstractContextManager[None] = django.db.transaction.atomic() if join else nullcontext()
        with closing(connection), block:
            yield Client(Django(join=join), write, connection.commit, recoveries)


class WithSqlite(Fixture):
    is_sqlite = True

    def test_job_that_closes_its_connection(self) -> None:
        for isolation_level in ("", None):
            connection = sqlite3.connect(self.path, isolation_level=isolation_level)
            write = partial(connection.execute, INSERT)
            self.assertEqual(once(Sqlite(connection), write, connection.close, partial(attempt, write)), "transient")
            self.assertEqual((self.count(), self.count("sprag_markers")), (0, 0))

    def test_session_that_closes_gets_no_other_connection(self) -> None:
        session = scoped_session(sessionmaker(self.engine()))
        steps = (lambda: session.execute(text(INSERT)), session.commit)
        self.assertEqual(once(SQLAlchemy(session), session.remove, partial(attempt, *steps)), "once-aborted")
        self.assertEqual(self.count(), 0)


class WithAsyncDrivers(LossFixture, unittest.IsolatedAsyncioTestCase):
    async def run_job(self, database: Any, write: Any, position: int, recovery: list[Any]) -> dict[str, Any]:
        async def job() -> None:
            for index in range(WRITES + 1):
                if index == position:
                    self.terminate()
                try:
                    await write() if index < WRITES else None
                except Exception:
                    for action in recovery:
                        with suppress(Exception):
                            await action()

        service = Service()
        service.on("Test")(lambda delivery: delivery.once_async(database, job))
        return await service.invoke_async(Message("Test"))

    async def test_sqlalchemy(self) -> None:
        for driver in ("asyncpg", "psycopg"):
            engine = create_async_engine(to_sqlalchemy_url(self.url.partition("?")[0], driver))
            self.addAsyncCleanup(engine.dispose)

            async def write_in_new_transaction(engine: Any = engine) -> None:
                async with engine.begin() as other:
                    await other.execute(text(INSERT))

            for join, position, end in itertools.product((False, True), range(WRITES + 1), ("rollback", "close")):
                with self.subTest(driver=driver, join=join, position=position, end=end):
                    async with AsyncSession(engine) as session:
                        if join:
                            await session.connection()
                        write = partial(session.execute, text(INSERT))
                        recovery = [getattr(session, end), write, session.commit, write_in_new_transaction]
                        result = await self.run_job(AsyncSQLAlchemy(session, join=join), write, position, recovery)
                    self.assert_rolled_back(result)

    async def test_asyncpg(self) -> None:
        for position in range(WRITES + 1):
            connection = await asyncpg.connect(self.url)
            database = AsyncDriver(
                "postgresql", lambda sql, values, it=connection: it.fetch(sql, *values), paramstyle="numeric_dollar"
            )
            write = partial(connection.execute, INSERT)
            self.assert_rolled_back(await self.run_job(database, write, position, [write]))
