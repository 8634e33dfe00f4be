"""Empty databases for the tests, and the cleanup of everything that lasts for the whole run."""

import atexit
import sqlite3
import tempfile
import threading
import uuid
from contextlib import ExitStack, closing
from functools import cache
from pathlib import Path
from typing import Any

import psycopg
from fixture import LIMIT
from postgres import start_postgres_server

AT_EXIT = ExitStack()
SCRATCH = Path(AT_EXIT.enter_context(tempfile.TemporaryDirectory(prefix="sprag-services-")))
atexit.register(AT_EXIT.close)
_STARTING = threading.Lock()


@cache
def _start_server() -> str:
    # No test kills the server, so it needs no durability.
    settings = ["shared_buffers=128MB", "max_connections=600", "fsync=off"]
    _, url = AT_EXIT.enter_context(start_postgres_server(*settings))
    return url


class Database:
    def __init__(self, kind: str = "postgresql") -> None:
        self.is_sqlite = kind == "sqlite"
        name = f"test_{uuid.uuid4().hex}"
        if self.is_sqlite:
            self.url = f"sqlite:{SCRATCH / name}"
            self.query("PRAGMA journal_mode = WAL")
            return
        with _STARTING:
            server = _start_server()
        with psycopg.connect(server, autocommit=True) as connection:
            connection.execute(f"CREATE DATABASE {name}")
        self.url = server.replace("/postgres?", f"/{name}?")

    def connect(self) -> Any:
        if self.is_sqlite:
            return sqlite3.connect(self.url.removeprefix("sqlite:"), timeout=LIMIT, isolation_level=None)
        return psycopg.connect(self.url, autocommit=True)

    def query(self, statement: str, *parameters: object) -> list[tuple[Any, ...]]:
        """Executes a statement in its own transaction. Each `?` is a parameter."""
        with closing(self.connect()) as connection:
            cursor = connection.execute(statement if self.is_sqlite else statement.replace("?", "%s"), parameters)
            return list(cursor.fetchall()) if cursor.description else []

    def column(self, statement: str, *parameters: object) -> list[Any]:
        return [row[0] for row in self.query(statement, *parameters)]

    def execute_script(self, script: str) -> None:
        """Executes several statements on PostgreSQL."""
        with self.connect() as connection:
            connection.execute(script)
