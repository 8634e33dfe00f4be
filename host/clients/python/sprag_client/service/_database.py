"""What `once` needs from a driver, and its statements."""

import re
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from concurrent import futures
from contextlib import AbstractContextManager, closing, contextmanager, nullcontext
from dataclasses import dataclass
from functools import cache
from importlib.resources import files
from typing import Any, TypeVar

from ._driver_errors import has_state
from ._failures import connection_lost, is_temporary, transient
from ._sqlite_queue import take_turn

Rows = Sequence[Sequence[Any]]
Parameters = Mapping[str, object]
#: Takes a statement with `:name` parameters.
Execute = Callable[[str, Parameters], Rows]
#: Calls an async function from synchronous code, and returns its result.
Resolve = Callable[[Callable[[], Awaitable[Any]]], Any]
#: The most rows that a `purge` statement deletes.
PURGE_BATCH = 1000
_READ_ONLY_TRANSACTION = "25006"

T = TypeVar("T")


@cache
def find_statements(dialect: str, name: str) -> list[str]:
    if dialect not in ("postgresql", "sqlite"):
        raise ValueError(f"once supports the dialects postgresql and sqlite, not {dialect}")
    text = files(__package__).joinpath("once.sql").read_text(encoding="utf-8")
    return re.findall(rf"^-- \[{dialect} {name}\]\n(.*?);$", text, re.MULTILINE | re.DOTALL)


@cache
def to_pyformat(statement: str) -> str:
    return re.sub(r":(\w+)", r"%(\1)s", statement)


def fetch(cursor: Any, statement: str, parameters: Parameters) -> Rows:
    with closing(cursor):
        cursor.execute(statement, parameters)
        return cursor.fetchall() if cursor.description else []


@contextmanager
def without_preparing(connection: Any) -> Iterator[None]:
    """psycopg prepares a frequent statement under a name, which PgBouncer's next server connection would not know."""
    if (threshold := getattr(connection, "prepare_threshold", None)) is None:
        yield
        return
    connection.prepare_threshold = None
    try:
        yield
    finally:
        connection.prepare_threshold = threshold


@contextmanager
def report_loss(is_lost: Callable[[], object]) -> Iterator[None]:
    """Makes any error transient after the connection has ended. A job that catches the loss fails in other ways."""
    try:
        yield
    except Exception as error:
        if is_lost() and not is_temporary(error):
            raise connection_lost() from error
        raise


@dataclass
class Transaction:
    dialect: str
    execute: Execute
    flush: Callable[[], None] = lambda: None
    """Writes an ORM's pending changes."""
    find_deferred_work: Callable[[], str | None] = lambda: None
    """Describes a function that the job has registered to run after the commit."""
    guard: Callable[[], AbstractContextManager[object]] = nullcontext
    """Refuses the job's statements after SQLite has rolled back, because each would commit without the marker."""

    def run(self, name: str, parameters: Parameters) -> Rows:
        (statement,) = find_statements(self.dialect, name)
        try:
            return self.execute(statement, parameters)
        except Exception as error:
            if has_state(error, _READ_ONLY_TRANSACTION):
                raise transient("the database is read-only; it may be a standby that is not yet promoted") from error
            raise

    def purge_batch(self, cutoff: int) -> list[int]:
        """Returns the number of deleted rows for each table."""
        return [len(self.execute(sql, {"cutoff": cutoff})) for sql in find_statements(self.dialect, "purge")]

    @contextmanager
    def limit_sqlite_wait(self) -> Iterator[None]:
        timeout = self.execute("PRAGMA busy_timeout", {})[0][0]
        self.execute("PRAGMA busy_timeout = 1000", {})
        try:
            yield
        finally:
            self.execute(f"PRAGMA busy_timeout = {timeout:d}", {})


#: Begins a transaction, and commits it at the end.
Begin = Callable[[], AbstractContextManager[Transaction]]


class Database(ABC):
    """The base of the adapters for `once`.

    By default, `once` begins and commits the transaction. With `join`, it uses the application's open transaction,
    which the application commits. In both cases an error rolls the whole transaction back.
    """

    def __init__(self, join: bool) -> None:
        self._join = join

    @abstractmethod
    def _transaction(self) -> AbstractContextManager[Transaction]: ...

    def _detach(self) -> Begin:
        """Returns a function for transactions after the joined one, even if its connection is closed or reused."""
        raise TypeError(f"{type(self).__name__} cannot join a transaction")

    @abstractmethod
    def _close(self) -> None:
        """Closes a connection that was opened for an erasure."""

    def _sqlite_path(self) -> str | None:
        return None

    def _take_turn(self) -> AbstractContextManager[None]:
        # A joined transaction may already hold the lock that the first job in the queue is waiting for.
        path = None if self._join else self._sqlite_path()
        return nullcontext() if path is None else take_turn(path, self._wait)

    def _wait(self, turn: futures.Future[None], seconds: float) -> None:
        futures.wait([turn], seconds)

    def _check_state(self, is_in_transaction: bool) -> None:
        if self._join and not is_in_transaction:
            raise RuntimeError("there is no transaction to join; begin one first, or leave out join=True")
        if is_in_transaction and not self._join:
            raise RuntimeError("a transaction is already open; end it first, or pass join=True and commit it yourself")


class AsyncDatabase(ABC):
    """The base of the adapters for `once_async`."""

    @abstractmethod
    async def _run(self, function: Callable[[Database, Resolve], T]) -> T:
        """Calls a synchronous function with a database and a `Resolve` that do not block the event loop."""

    @abstractmethod
    async def _call(self, function: Callable[[], T]) -> T:
        """Calls a synchronous function that uses the result of that database's `_detach`."""

    @abstractmethod
    async def _close(self) -> None:
        """Closes a connection that was opened for an erasure."""
