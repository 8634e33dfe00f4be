"""Adapters for `once` with a connection of psycopg 3, psycopg2 or sqlite3. The connection may be in autocommit mode."""

import re
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from functools import partial
from typing import Any

from ._database import (
    Begin,
    Database,
    Parameters,
    Rows,
    Transaction,
    fetch,
    report_loss,
    to_pyformat,
    without_preparing,
)
from ._failures import transaction_ended, transient

__all__ = ["Psycopg", "Psycopg2", "Sqlite"]

# libpq's PQTRANS_IDLE.
_IDLE = 0
_COMMIT = re.compile(r"\s*(COMMIT|END)\b", re.IGNORECASE)


@contextmanager
def _begin_on_new(adapter: type["_Connection"], connect: Callable[[], Any]) -> Iterator[Transaction]:
    with closing(connect()) as connection, adapter(connection)._transaction() as transaction:
        yield transaction


class _Connection(Database):
    def __init__(self, connection: Any, *, join: bool = False) -> None:
        super().__init__(join)
        self._connection = connection

    def _close(self) -> None:
        self._connection.close()

    def _check_postgresql(self) -> None:
        if self._connection.closed:
            raise transient("the database connection is closed")
        self._check_state(self._connection.info.transaction_status != _IDLE)


class Psycopg(_Connection):
    """A `psycopg.Connection`. In a transaction that `once` has begun, psycopg refuses `commit()` and `rollback()`."""

    @contextmanager
    def _transaction(self) -> Iterator[Transaction]:
        import psycopg

        connection = self._connection
        if not isinstance(connection, psycopg.Connection):
            raise TypeError("Psycopg needs a psycopg.Connection; for async code, use AsyncSQLAlchemy")
        self._check_postgresql()

        with (
            report_loss(lambda: connection.closed),
            self._roll_back_on_error() if self._join else connection.transaction(),
        ):
            try:
                yield Transaction("postgresql", self._execute)
            except psycopg.Rollback as error:
                # The transaction block would swallow this exception, and the job would seem to have committed.
                raise transaction_ended() from error

    def _execute(self, statement: str, parameters: Parameters) -> Rows:
        from psycopg.rows import tuple_row

        with without_preparing(self._connection):
            return fetch(self._connection.cursor(row_factory=tuple_row), to_pyformat(statement), parameters)

    def _detach(self) -> Begin:
        import psycopg

        info = self._connection.info
        return partial(_begin_on_new, Psycopg, partial(psycopg.connect, info.dsn, password=info.password or None))

    @contextmanager
    def _roll_back_on_error(self) -> Iterator[None]:
        try:
            yield
        except BaseException:
            if not self._connection.closed:
                # `rollback()` is refused inside the application's transaction block.
                self._execute("ROLLBACK", {})
            raise


class Psycopg2(_Connection):
    """A connection of psycopg2."""

    @contextmanager
    def _transaction(self) -> Iterator[Transaction]:
        from psycopg2.extensions import cursor

        connection = self._connection
        self._check_postgresql()

        def execute(statement: str, parameters: Parameters) -> Rows:
            return fetch(connection.cursor(cursor_factory=cursor), to_pyformat(statement), parameters)

        suspends_autocommit = connection.autocommit and not self._join
        if suspends_autocommit:
            connection.autocommit = False
        try:
            with report_loss(lambda: connection.closed):
                yield Transaction("postgresql", execute)
                if not self._join:
                    connection.commit()
        except BaseException:
            if connection.closed:
                raise
            if connection.autocommit:
                # `rollback()` does not know of the application's BEGIN statement.
                execute("ROLLBACK", {})
            else:
                connection.rollback()
            raise
        finally:
            if suspends_autocommit and not connection.closed:
                connection.autocommit = True

    def _detach(self) -> Begin:
        import psycopg2

        info = self._connection.info
        return partial(
            _begin_on_new, Psycopg2, partial(psycopg2.connect, **info.dsn_parameters, password=info.password)
        )


class Sqlite(_Connection):
    """A `sqlite3.Connection`, with SQLite 3.35 or later."""

    @contextmanager
    def _transaction(self) -> Iterator[Transaction]:
        connection = self._connection
        # With Python 3.12's `autocommit=False`, a transaction is always open.
        if getattr(connection, "autocommit", None) is not False:
            self._check_state(connection.in_transaction)
        # Otherwise, statements after a job's own `commit()` would each commit.
        suspends_autocommit = connection.isolation_level is None and not self._join
        if suspends_autocommit:
            connection.isolation_level = "DEFERRED"
        try:
            if not connection.in_transaction:
                connection.execute("BEGIN")
            with report_loss(self._is_closed):
                yield Transaction("sqlite", self._execute, guard=self._guard)
            if not self._join:
                self._end(connection.commit, "COMMIT")
        except BaseException:
            if not self._is_closed():
                self._end(connection.rollback, "ROLLBACK")
            raise
        finally:
            if suspends_autocommit and not self._is_closed():
                connection.isolation_level = None

    def _is_closed(self) -> bool:
        import sqlite3

        try:
            # A connection has no attribute that says so.
            self._connection.cursor().close()
        except sqlite3.ProgrammingError:
            return True
        return False

    def _detach(self) -> Begin:
        import sqlite3

        if path := self._sqlite_path():
            return partial(_begin_on_new, Sqlite, partial(sqlite3.connect, path))
        # No other connection can open an in-memory database.
        return Sqlite(self._connection)._transaction

    @contextmanager
    def _guard(self) -> Iterator[None]:
        """Only the trace callback sees each execution of a cached statement. sqlite3 cannot return an earlier one."""
        import sqlite3

        connection = self._connection
        has_committed = has_rolled_back = False

        def check(statement: str) -> None:
            nonlocal has_committed, has_rolled_back
            has_rolled_back |= not (connection.in_transaction or has_committed)
            if has_rolled_back:
                connection.interrupt()
            # The job's own commit includes the marker.
            has_committed |= bool(_COMMIT.match(statement))

        connection.set_trace_callback(check)
        try:
            yield
        except sqlite3.OperationalError as error:
            if has_rolled_back:
                raise transaction_ended() from error
            raise
        finally:
            if not self._is_closed():
                connection.set_trace_callback(None)

    def _sqlite_path(self) -> str:
        return self._execute("PRAGMA database_list", {})[0][2]

    def _execute(self, statement: str, parameters: Parameters) -> Rows:
        cursor = self._connection.cursor()
        cursor.row_factory = None
        return fetch(cursor, statement, parameters)

    def _end(self, method: Callable[[], None], statement: str) -> None:
        # With Python 3.12's `autocommit=True`, the methods do nothing.
        if getattr(self._connection, "autocommit", None) is not True:
            method()
        elif self._connection.in_transaction:
            self._connection.execute(statement)
