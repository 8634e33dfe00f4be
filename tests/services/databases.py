"""Empty databases for the tests."""

import sqlite3
import threading
import uuid
from contextlib import closing
from functools import cache
from typing import Any

import psycopg
from fixture import LIMIT
from postgres_server import PostgresServer
from resources import SCRATCH

_STARTING = threading.Lock()


@cache
def _start_shared_server() -> PostgresServer:
    return PostgresServer()


class Database:
    def __init__(self, kind: str = "postgresql", server: PostgresServer | None = None) -> None:
        """A test that restarts the server brings its own."""
        self.is_sqlite = kind == "sqlite"
        name = f"test_{uuid.uuid4().hex}"
        if self.is_sqlite:
            self.url = f"sqlite:{SCRATCH / name}"
            self.query("PRAGMA journal_mode = WAL")
            return
        with _STARTING:
            self.server = server or _start_shared_server()
        self.server.execute(f"CREATE DATABASE {name}")
        self.url = self.server.url.replace("/postgres?", f"/{name}?")

    def url_through(self, port: int) -> str:
        """The URL for a relay or a pooler on that port."""
        return self.url.replace(f":{self.server.port}/", f":{port}/")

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
