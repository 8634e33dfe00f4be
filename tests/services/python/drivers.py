"""Connects each driver to a DATABASE_URL. A driver is imported only when it is used."""

import os
import sqlite3
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, closing, contextmanager, nullcontext
from functools import partial
from typing import Any

from sprag_client.service import Database
from sprag_client.service.dbapi import Psycopg, Psycopg2, Sqlite
from sprag_client.service.driver import Driver

IS_SERIALIZABLE = os.environ.get("ISOLATION") == "serializable"

#: An adapter, and a function that executes a statement on its connection.
Connected = tuple[Database, Callable[[str], object]]
#: With True, it begins a transaction for `once` to join, and commits it at the end.
Connect = Callable[[bool], AbstractContextManager[Connected]]


def open_psycopg(url: str) -> Any:
    import psycopg

    connection = psycopg.connect(url)
    if IS_SERIALIZABLE:
        connection.isolation_level = psycopg.IsolationLevel.SERIALIZABLE
    return connection


def run_statement(connection: Any, statement: str, parameters: Any) -> Any:
    cursor = connection.execute(statement, parameters)
    return cursor.fetchall() if cursor.description else None


def use_dbapi(url: str) -> Connect:
    @contextmanager
    def connect_sqlite(join: bool) -> Iterator[Connected]:
        with closing(sqlite3.connect(url.removeprefix("sqlite:"))) as connection:
            if join:
                connection.execute("BEGIN")
            with connection if join else nullcontext():
                yield Sqlite(connection, join=join), connection.execute

    @contextmanager
    def connect_psycopg(join: bool) -> Iterator[Connected]:
        with closing(open_psycopg(url)) as connection, connection.transaction() if join else nullcontext():
            yield Psycopg(connection, join=join), connection.execute

    return connect_sqlite if url.startswith("sqlite:") else connect_psycopg


def use_psycopg2(url: str) -> Connect:
    import psycopg2

    @contextmanager
    def connect(join: bool) -> Iterator[Connected]:
        with closing(psycopg2.connect(url)) as connection:
            if IS_SERIALIZABLE:
                connection.isolation_level = "SERIALIZABLE"
            cursor = connection.cursor()
            if join:
                # psycopg2 begins a transaction with its first statement.
                cursor.execute("SELECT 1")
            yield Psycopg2(connection, join=join), cursor.execute
            if join:
                connection.commit()

    return connect


def use_driver(url: str) -> Connect:
    """The one-function adapter, which always has its own transaction."""

    @contextmanager
    def connect(join: bool) -> Iterator[Connected]:
        with closing(open_psycopg(url)) as connection:
            connection.prepare_threshold = None
            execute = partial(run_statement, connection)
            yield (
                Driver("postgresql", execute, paramstyle="format", transaction=connection.transaction),
                connection.execute,
            )

    return connect


def to_sqlalchemy_url(url: str, postgresql: str = "psycopg", sqlite: str = "pysqlite") -> str:
    scheme, _, rest = url.partition(":")
    return f"sqlite+{sqlite}:///{rest}" if scheme == "sqlite" else f"postgresql+{postgresql}:{rest}"


def use_sqlalchemy(url: str) -> Connect:
    from sprag_client.service.sqlalchemy import SQLAlchemy
    from sqlalchemy import create_engine
    from sqlalchemy.orm import Session

    options = {"isolation_level": "SERIALIZABLE"} if IS_SERIALIZABLE else {}
    engine = create_engine(to_sqlalchemy_url(url), pool_size=16, max_overflow=16, **options)

    @contextmanager
    def connect(join: bool) -> Iterator[Connected]:
        with Session(engine) as session, session.begin() if join else nullcontext():

            def execute(statement: str) -> None:
                session.connection().exec_driver_sql(statement, execution_options={"no_parameters": True}).close()

            yield SQLAlchemy(session, join=join), execute

    return connect


def configure_django(url: str) -> None:
    import django
    from django.conf import settings

    if settings.configured:
        return
    database: dict[str, Any] = {"ENGINE": "django.db.backends.sqlite3", "NAME": url.removeprefix("sqlite:")}
    if not url.startswith("sqlite:"):
        from psycopg import IsolationLevel
        from psycopg.conninfo import conninfo_to_dict

        options = conninfo_to_dict(url) | ({"isolation_level": IsolationLevel.SERIALIZABLE} if IS_SERIALIZABLE else {})
        database = {"ENGINE": "django.db.backends.postgresql", "NAME": options.pop("dbname"), "OPTIONS": options}
    settings.configure(DATABASES={"default": database})
    django.setup()


def use_django(url: str) -> Connect:
    configure_django(url)
    from django.db import connection, transaction
    from sprag_client.service.django import Django

    def execute(statement: str) -> None:
        with connection.cursor() as cursor:
            cursor.execute(statement)

    @contextmanager
    def connect(join: bool) -> Iterator[Connected]:
        with transaction.atomic() if join else nullcontext():
            yield Django(join=join), execute

    return connect


DRIVERS = {
    "dbapi": use_dbapi,
    "psycopg2": use_psycopg2,
    "sqlalchemy": use_sqlalchemy,
    "django": use_django,
    "driver": use_driver,
}
