"""The forms of `Service(databases=...)`. The conformance suite checks what an erasure does to the markers."""

import sqlite3
import tempfile
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, closing, contextmanager
from typing import Any

import asyncpg
import psycopg
import test_once
from drivers import to_sqlalchemy_url
from sprag_client.service import Service, create_tables
from sprag_client.service.dbapi import Psycopg, Sqlite
from sprag_client.service.django import Django
from sprag_client.service.driver import AsyncDriver
from sprag_client.service.sqlalchemy import AsyncSQLAlchemy, SQLAlchemy
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session
from sqlalchemy.pool import NullPool
from test_once import Fixture, crash, once

from host import FakeHost

setUpModule = test_once.setUpModule


class Databases(Fixture):
    def erase(self, databases: Any) -> Any:
        """Returns the number of markers, or else the result."""
        host, service = FakeHost(), Service(databases=databases)
        self.addCleanup(host.server.shutdown)
        service.on("*")(lambda delivery: crash())
        with service.start("billing", url=host.url):
            result = host.run("sprag.forget", data='{"sessions":["s"],"scope":"0123456789abcdef"}')
        return result["reply"]["data"]["markers"] if result["result"] == "done" else result

    def insert_marker(self, connection: Any) -> None:
        connection.execute("DELETE FROM sprag_markers")
        connection.execute("INSERT INTO sprag_markers VALUES ('m', 's', 1, '{}')")

    def open_async_session(self) -> AsyncSQLAlchemy:
        return AsyncSQLAlchemy(AsyncSession(create_async_engine(to_sqlalchemy_url(self.url), poolclass=NullPool)))

    def test_unstated_databases_fail(self) -> None:
        result = self.erase(None)
        self.assertEqual(result["kind"], "once-setup")
        self.assertIn("empty list", result["text"])

    def test_each_form(self) -> None:
        @contextmanager
        def lend() -> Iterator[Psycopg]:
            yield Psycopg(self.observer)

        @asynccontextmanager
        async def lend_async() -> AsyncIterator[AsyncDriver]:
            connection = await asyncpg.connect(self.url)
            yield AsyncDriver("postgresql", lambda sql, it: connection.fetch(sql, *it), paramstyle="numeric_dollar")
            await connection.close()

        engine, connection = self.engine(), psycopg.connect(self.url)
        forms = [lend, lend_async, Django, self.open_async_session]
        for form in (*forms, lambda: Psycopg(connection), lambda: SQLAlchemy(Session(engine))):
            self.insert_marker(self.observer)
            self.assertEqual(self.erase([form]), 1)
        self.assertEqual((connection.closed, self.observer.closed), (True, False))

    def test_plain_and_async_databases_add_up(self) -> None:
        path = f"{self.enterContext(tempfile.TemporaryDirectory())}/db"
        with closing(sqlite3.connect(path, isolation_level=None)) as other:
            create_tables(Sqlite(other))
            self.insert_marker(other)
        self.insert_marker(self.observer)
        self.assertEqual(self.erase([self.open_async_session, lambda: Sqlite(sqlite3.connect(path))]), 2)

    def test_mistakes(self) -> None:
        self.assertRaisesRegex(TypeError, "functions that open", Service, databases=[Psycopg(self.observer)])
        self.assertIn("got Session", self.erase([Session])["text"])
        self.assertRaisesRegex(ValueError, "already has a handler", Service().on("sprag.forget"), once)
