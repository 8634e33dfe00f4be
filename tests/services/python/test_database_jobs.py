"""Jobs of a worker that use the PostgreSQL database in DATABASE_URL: Django's connections, and errors at a commit."""

import asyncio
from contextlib import closing
from typing import Any
from unittest.mock import patch

import django.db
import psycopg
import test_once
from asgiref.sync import sync_to_async
from sprag_client import Message
from sprag_client.service import Delivery
from sprag_client.service.dbapi import Psycopg
from sprag_client.service.django import Django
from sprag_client.service.sqlalchemy import SQLAlchemy
from sqlalchemy import event, text
from sqlalchemy.orm import Session
from test_once import INSERT, crash

from host import LIMIT, WorkerTestCase

setUpModule = test_once.setUpModule


def query(statement: str) -> Any:
    with django.db.connection.cursor() as cursor:
        cursor.execute(statement)
        return cursor.fetchone()[0] if cursor.description else None


class DjangoConnections(WorkerTestCase, test_once.Fixture):
    def setUp(self) -> None:
        super().setUp()
        self.connections: list[psycopg.Connection] = []
        self.service.on("Test")(self.connect)

    def connect(self, delivery: Delivery) -> None:
        delivery.reply("Connected", json=query("SELECT pg_backend_pid()"))
        self.connections.append(django.db.connection.connection)
        self.addCleanup(self.connections[-1].close)

    def test_a_connection_is_closed_after_its_job_by_default(self) -> None:
        self.start()
        self.host.run()
        self.assertTrue(self.connections[0].closed)

    def test_a_persistent_connection_is_reused_until_it_breaks(self) -> None:
        self.enterContext(patch.dict(django.db.connection.settings_dict, CONN_MAX_AGE=None, CONN_HEALTH_CHECKS=True))
        self.start()
        first, second = (self.host.run()["reply"]["data"] for _ in range(2))
        self.assertEqual(first, second)
        self.observer.execute("SELECT pg_terminate_backend(%s, 60000)", [first])
        self.assertNotEqual(self.host.run()["reply"]["data"], first)

    def test_concurrent_async_jobs_have_their_own_connections(self) -> None:
        both = asyncio.Barrier(2)

        @self.service.on("Async")
        async def handle(delivery: Delivery) -> None:
            await sync_to_async(self.connect)(delivery)
            await asyncio.wait_for(both.wait(), LIMIT)

        self.start(concurrency=2)
        runs = [self.host.start("Async") for _ in range(2)]
        self.assertNotEqual(*(self.host.finish(run)["reply"]["data"] for run in runs))
        self.assertEqual([connection.closed for connection in self.connections], [True, True])

    def test_invoke_leaves_the_connection_of_a_test_open(self) -> None:
        self.addCleanup(django.db.connection.close)
        with django.db.transaction.atomic():
            self.assertEqual(self.service.invoke(Message("Test"))["reply"]["data"], query("SELECT pg_backend_pid()"))


class Causes(WorkerTestCase, test_once.Fixture):
    def assert_failure(self, type: str, cause: str | None, rows: int) -> None:
        result = self.host.run(type)
        self.assertEqual((result["result"], result.get("cause"), self.count()), ("failed", cause, rows), result)

    def test_an_error_from_the_commit_is_an_answer_only_if_nothing_has_committed(self) -> None:
        self.observer.execute("ALTER TABLE writes ADD UNIQUE (n) DEFERRABLE INITIALLY DEFERRED")
        self.service.on("Constraint")(lambda it: it.once(Django(), lambda: (query(INSERT), query(INSERT))))
        session = self.enterContext(Session(self.engine()))
        event.listen(session, "after_commit", lambda _: crash(), once=True)
        self.service.on("Hook")(lambda it: it.once(SQLAlchemy(session), lambda: session.execute(text(INSERT))))
        self.start()
        self.assert_failure("Constraint", None, 0)
        self.assert_failure("Hook", "after-commit", 1)

    def test_no_failure_after_a_joined_once_is_an_answer(self) -> None:
        connection = self.enterContext(closing(psycopg.connect(self.url)))

        @self.service.on("Return", "Raise")
        def join(delivery: Delivery) -> None:
            connection.execute("SELECT 1")
            delivery.once(Psycopg(connection, join=True), lambda: connection.execute(INSERT))
            if delivery.type == "Raise":
                crash()

        self.start()
        self.assert_failure("Return", "refused", 0)
        self.assert_failure("Raise", "after-commit", 0)
        # A commit can follow the handler's end.
        connection.commit()
        self.assertEqual(self.count(), 2)
