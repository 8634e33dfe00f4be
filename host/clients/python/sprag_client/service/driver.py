"""Adapters for `once` with any other driver or ORM, through one function that runs a statement."""

import re
from collections.abc import Awaitable, Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from typing import Any, Literal, get_args

from ._bridge import run_bridged
from ._database import AsyncDatabase, Database, Parameters, Resolve, Rows, T, Transaction, find_statements, to_pyformat
from ._failures import connection_lost, is_temporary

__all__ = ["AsyncDriver", "Driver"]

Dialect = Literal["postgresql", "sqlite"]
#: `:name` and `%(name)s` come with a dict. `?`, `%s` and `$1` come with a list.
Paramstyle = Literal["named", "pyformat", "qmark", "format", "numeric_dollar"]

_PARAMETER = re.compile(r":(\w+)")


class Driver(Database):
    """`execute(statement, parameters)` runs a statement on the job's connection, and returns its rows, if any.

    The connection must not be in a transaction, and must not reconnect by itself. `once` sends BEGIN, COMMIT and
    ROLLBACK through `execute`. For an ORM that tracks its transactions, pass its context manager as `transaction`.
    """

    def __init__(
        self,
        dialect: Dialect,
        execute: Callable[[str, Any], Rows | None],
        *,
        paramstyle: Paramstyle = "named",
        transaction: Callable[[], AbstractContextManager[object]] | None = None,
    ) -> None:
        find_statements(dialect, "create")
        if paramstyle not in get_args(Paramstyle):
            raise ValueError(f"paramstyle must be one of {', '.join(get_args(Paramstyle))}; got {paramstyle!r}")
        super().__init__(join=False)
        self._dialect = dialect
        self._function = execute
        self._paramstyle = paramstyle
        self._begin = transaction or self._begin_with_statements

    @contextmanager
    def _transaction(self) -> Iterator[Transaction]:
        try:
            with self._begin():
                yield Transaction(self._dialect, self._execute)
        except BaseException as error:
            if not self._roll_back() and isinstance(error, Exception) and not is_temporary(error):
                raise connection_lost() from error
            raise

    @contextmanager
    def _begin_with_statements(self) -> Iterator[None]:
        self._execute("BEGIN", {})
        yield
        self._execute("COMMIT", {})

    def _roll_back(self) -> bool:
        """Returns whether the connection works. This recognises a loss without knowing the driver's errors."""
        try:
            self._execute("ROLLBACK", {})
        except Exception:
            # Only SQLite refuses a ROLLBACK outside a transaction.
            return self._dialect == "sqlite"
        return True

    def _execute(self, statement: str, parameters: Parameters) -> Rows:
        return self._function(*_bind(statement, parameters, self._paramstyle)) or []

    def _close(self) -> None:
        """The connection is the application's."""


class AsyncDriver(AsyncDatabase):
    """`Driver` with an async function, for `once_async`."""

    def __init__(
        self,
        dialect: Dialect,
        execute: Callable[[str, Any], Awaitable[Rows | None]],
        *,
        paramstyle: Paramstyle = "named",
    ) -> None:
        self._create = partial(Driver, dialect, paramstyle=paramstyle)
        self._function = execute

    async def _run(self, function: Callable[[Database, Resolve], T]) -> T:
        def run(resolve: Resolve) -> T:
            return function(self._create(lambda *arguments: resolve(partial(self._function, *arguments))), resolve)

        return await run_bridged(run)

    async def _call(self, function: Callable[[], T]) -> T:
        return await run_bridged(lambda _: function())

    async def _close(self) -> None:
        """The connection is the application's."""


def _bind(statement: str, parameters: Parameters, paramstyle: Paramstyle) -> tuple[str, object]:
    names = _PARAMETER.findall(statement)
    values = {name: parameters[name] for name in names}
    match paramstyle:
        case "named":
            return statement, values
        case "pyformat":
            return to_pyformat(statement), values
        case "numeric_dollar":
            return _PARAMETER.sub(lambda name: f"${list(values).index(name[1]) + 1}", statement), list(values.values())
    return _PARAMETER.sub("?" if paramstyle == "qmark" else "%s", statement), [values[name] for name in names]
