"""Adapters for `once` with SQLAlchemy 1.3 or later."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import AbstractContextManager, contextmanager, nullcontext
from functools import cache, partial
from typing import Any

from sqlalchemy import event, text, util
from sqlalchemy.engine import Connection, Engine
from sqlalchemy.orm import Session, scoped_session

from ._database import (
    AsyncDatabase,
    Begin,
    Database,
    Parameters,
    Resolve,
    Rows,
    T,
    Transaction,
    fetch,
    report_loss,
    to_pyformat,
    without_preparing,
)
from ._failures import transaction_ended, transient
from ._shadow import shadow
from ._sqlalchemy_pool import Watch

__all__ = ["AsyncSQLAlchemy", "SQLAlchemy"]

_to_clause = cache(text)


class SQLAlchemy(Database):
    """A `Session`, a `scoped_session` or a `Connection`.

    While the job runs, its `commit()` only flushes, so the job stays in one transaction with its marker. After its
    `rollback()` or `close()`, the message fails, and the job gets no other connection.
    """

    def __init__(self, target: Session | scoped_session[Any] | Connection, *, join: bool = False) -> None:
        if not isinstance(target, Session | scoped_session | Connection):
            raise TypeError(f"SQLAlchemy needs a Session or a Connection; got {type(target).__name__}")
        super().__init__(join)
        self._target = target

    @contextmanager
    def _transaction(self) -> Iterator[Transaction]:
        target = self._target() if isinstance(self._target, scoped_session) else self._target
        self._check_state(_is_in_transaction(target, self._join))
        watch = Watch()
        with (
            report_loss(lambda: watch.is_lost),
            _roll_back_on_error(target),
            nullcontext() if self._join else _begin(target),
            _defer_commits(target),
        ):
            connection = _connect(target) if isinstance(target, Session) else target
            if _is_autocommit(connection):
                raise RuntimeError("once needs a transaction; use an isolation_level other than AUTOCOMMIT")
            transaction = Transaction(connection.dialect.name, partial(_execute, connection))
            if transaction.dialect == "sqlite":
                transaction.guard = partial(_require_transaction, connection)
            if isinstance(target, Session):
                transaction.flush = target.flush
                transaction.find_deferred_work = partial(_find_hook, target, _list_hooks(target))
            with watch.guard(connection):
                yield transaction

    def _detach(self) -> Begin:
        return partial(_begin_on_new, self._engine())

    def _close(self) -> None:
        self._target.close()

    def _sqlite_path(self) -> str | None:
        engine = self._engine()
        return engine.url.database if engine.dialect.name == "sqlite" else None

    def _engine(self) -> Engine:
        return (self._target if isinstance(self._target, Connection) else self._target.get_bind()).engine


class _InGreenlet(SQLAlchemy):
    """The synchronous side of `AsyncSQLAlchemy`, which runs on the event loop's thread."""

    def _wait(self, turn: Future[None], seconds: float) -> None:
        util.await_only(asyncio.wait([asyncio.wrap_future(turn)], timeout=seconds))


class AsyncSQLAlchemy(AsyncDatabase):
    """An `AsyncSession` or an `AsyncConnection`, for `once_async`. The rules of `SQLAlchemy` apply."""

    def __init__(self, target: Any, *, join: bool = False) -> None:
        self._target = target
        self._join = join

    async def _run(self, function: Callable[[Database, Resolve], T]) -> T:
        return await self._target.run_sync(
            lambda sync: function(_InGreenlet(sync, join=self._join), lambda call: util.await_only(call()))
        )

    async def _call(self, function: Callable[[], T]) -> T:
        return await util.greenlet_spawn(function)

    async def _close(self) -> None:
        await self._target.close()


def _is_in_transaction(target: Any, join: bool) -> bool:
    if hasattr(target, "in_transaction"):
        return target.in_transaction()
    if target.autocommit:
        return target.transaction is not None
    # A session of SQLAlchemy 1.3 always has a transaction, which counts as open once it is used.
    return join or bool(target.transaction._connections or target.new or target.dirty or target.deleted)


@contextmanager
def _begin(target: Any) -> Iterator[None]:
    if hasattr(target, "in_transaction"):
        with target.begin():
            yield
        return
    # In SQLAlchemy 1.3, a `with` block would replace the job's error if the job has closed the transaction.
    transaction = target.transaction or target.begin()
    yield
    transaction.commit()


@contextmanager
def _begin_on_new(engine: Engine) -> Iterator[Transaction]:
    with engine.begin() as connection:
        yield Transaction(engine.dialect.name, partial(_execute, connection))


@contextmanager
def _require_transaction(connection: Connection) -> Iterator[None]:
    driver = _find_driver_connection(connection)

    def check(*_: object) -> None:
        if not driver.in_transaction:
            raise transaction_ended()

    event.listen(connection, "before_cursor_execute", check)
    try:
        yield
    finally:
        event.remove(connection, "before_cursor_execute", check)


@contextmanager
def _roll_back_on_error(target: Any) -> Iterator[None]:
    try:
        yield
    except BaseException:
        # In SQLAlchemy 1, a session's `rollback()` ends only the innermost savepoint or subtransaction.
        while getattr(getattr(target, "transaction", None), "parent", None):
            target.rollback()
        if hasattr(target, "rollback"):
            target.rollback()
        elif target.in_transaction():
            # There, a connection has no `rollback`, but a nested `begin` shares the open transaction.
            target.begin().rollback()
        raise


def _connect(session: Session) -> Connection:
    try:
        return session.connection()
    except OSError as error:
        # asyncpg has no error of its own for a refused connection.
        raise transient(f"cannot connect to the database: {error}") from error


def _execute(connection: Connection, statement: str, parameters: Parameters) -> Rows:
    with without_preparing(_find_driver_connection(connection)):
        if connection.dialect.driver in ("psycopg", "psycopg2") and connection.in_transaction():
            # The driver's own cursor saves a tenth of a small job's CPU time. If the connection is lost, SQLAlchemy
            # finds that out in the rollback.
            return fetch(connection.connection.cursor(), to_pyformat(statement), parameters)
        result = connection.execute(_to_clause(statement), parameters)
        return result.fetchall() if result.returns_rows else []


def _find_driver_connection(connection: Connection) -> Any:
    pooled: Any = connection.connection
    # In SQLAlchemy 1.3, the pool's proxy passes the driver's attributes through.
    return getattr(pooled, "driver_connection", pooled)


def _is_autocommit(connection: Connection) -> bool:
    pooled: Any = connection.connection
    dbapi = getattr(pooled, "dbapi_connection", pooled)
    is_set = getattr(dbapi, "autocommit", None) is True
    if connection.dialect.name != "sqlite":
        return is_set
    # SQLAlchemy's recipe for savepoints turns the driver's transactions off, and sends BEGIN from an event.
    return (is_set or dbapi.isolation_level is None) and not _find_driver_connection(connection).in_transaction


def _list_hooks(session: Any) -> list[object]:
    """The listeners of this one session. Those of its class are not a job's."""
    return list(session.dispatch.after_commit.listeners)


def _find_hook(session: Session, earlier: list[object]) -> str | None:
    is_added = any(hook not in earlier for hook in _list_hooks(session))
    return "a listener for the session's after_commit event" if is_added else None


def _defer_commits(target: Any) -> AbstractContextManager[None]:
    """A savepoint for the job would cost two more statements per message."""
    # Only SQLAlchemy 1 has this attribute. There, `commit()` ends the innermost savepoint or subtransaction.
    own = getattr(target, "transaction", None)

    def commit() -> None:
        if not isinstance(target, Session):
            return
        innermost: Any = getattr(target, "transaction", None)
        if innermost is not own and getattr(innermost, "parent", None):
            innermost.commit()
            return
        target.flush()
        if target.expire_on_commit:
            target.expire_all()

    return shadow(target, "commit", commit)
