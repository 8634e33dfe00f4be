"""The adapters for a driver that has none of its own."""

import asyncio
import sqlite3
import unittest
from contextlib import closing
from functools import partial
from typing import Any

import asyncpg
import psycopg
import test_once
from drivers import run_statement
from sprag_client import Message
from sprag_client.service import Delivery, Service, create_tables
from sprag_client.service.driver import AsyncDriver, Driver
from test_once import INSERT, Fixture, crash, once

setUpModule = test_once.setUpModule


class OnPostgresql(Fixture):
    paramstyles = ("pyformat", "format")

    def connect(self) -> Any:
        return self.enterContext(closing(psycopg.connect(self.url, autocommit=True)))

    def check_job_runs_once(self, connection: Any, **options: Any) -> None:
        database = Driver("sqlite" if self.is_sqlite else "postgresql", partial(run_statement, connection), **options)
        write = partial(connection.execute, INSERT)
        self.drop("sprag_markers")
        self.assertEqual(once(database, write), "once-setup")
        create_tables(database)
        before = self.count()
        self.assertEqual(once(database, write, crash), "exception")
        self.assertEqual([once(database, write) for _ in range(2)], ["done", "done"])
        self.assertEqual(self.count(), before + 1)

    def test_job_runs_once(self) -> None:
        for paramstyle in self.paramstyles:
            with self.subTest(paramstyle):
                self.check_job_runs_once(self.connect(), paramstyle=paramstyle)


class OnSqlite(OnPostgresql):
    is_sqlite = True
    paramstyles = ("named", "qmark")

    def connect(self) -> Any:
        return self.enterContext(closing(sqlite3.connect(self.path)))

    def test_transaction_of_the_driver(self) -> None:
        connection = self.connect()
        self.check_job_runs_once(connection, transaction=lambda: connection)

    def test_unknown_options(self) -> None:
        self.assertRaisesRegex(ValueError, "not mysql", Driver, "mysql", print)
        self.assertRaisesRegex(ValueError, "qmark", Driver, "sqlite", print, paramstyle="?")


class WithAsyncpg(Fixture, unittest.IsolatedAsyncioTestCase):
    async def asyncSetUp(self) -> None:
        self.connection = connection = await asyncpg.connect(self.url)
        self.addAsyncCleanup(connection.close)
        self.database = AsyncDriver(
            "postgresql", lambda sql, values: connection.fetch(sql, *values), paramstyle="numeric_dollar"
        )
        self.service = Service()

    async def test_job_runs_once(self) -> None:
        @self.service.on("Test")
        async def handler(delivery: Delivery) -> None:
            async def job() -> None:
                await self.connection.execute(INSERT)
                delivery.publish("out", "Written", json=delivery.attempt)
                if delivery.attempt == 1:
                    crash()

            await delivery.once_async(self.database, job)

        results = [await self.service.invoke_async(Message("Test", id="m", session="s"), attempt=n) for n in (1, 2, 3)]
        self.assertEqual([it.get("text") or it["publish"][0]["data"] for it in results], ["crash", 2, 2])
        self.assertEqual(self.count(), 1)

    async def test_cancellation_rolls_back(self) -> None:
        @self.service.on("Test")
        async def handler(delivery: Delivery) -> None:
            async def job() -> None:
                await self.connection.execute(INSERT)
                timeout.reschedule(0)
                await asyncio.Event().wait()

            async with asyncio.timeout(None) as timeout:
                await delivery.once_async(self.database, job)

        self.assertEqual((await self.service.invoke_async(Message("Test")))["result"], "failed")
        self.assertEqual((self.connection.is_in_transaction(), self.count()), (False, 0))
