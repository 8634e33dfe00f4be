"""Runs code on the test host, with a real database."""

import os
from collections.abc import Callable, Iterator
from typing import Any

import psycopg
import pytest
import sprag
from sprag import sql
from sprag.testing import RunResult, TestHost

URL = os.environ["DATABASE_URL"]
READ = "SELECT value FROM counters WHERE id = 0"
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
