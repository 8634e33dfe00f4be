"""SQL in a transaction that commits with the run. Needs the import in `wit/world.wit`, `grant = ["sql:NAME"]` in `sprag.toml`, where NAME is
the endpoint's store, and an inbox with `mode = "transaction"`.

The transaction begins with the first statement and commits with the record that the message was processed. It
is rolled back if the run fails or is a duplicate. A failed statement changes nothing, and the run can continue.
Parameters are written `$1`, `$2`.

Use `database(name)`, whose values are the same on the embedded engine and on PostgreSQL. The values of the untyped
functions `query` and `execute` depend on the engine.
"""

import sys
from collections.abc import Callable, Iterable, Mapping
from datetime import datetime, timedelta, timezone
from decimal import Decimal
from typing import Any, Optional
from uuid import UUID

from componentize_py_types import Err
from wit_world.imports import sql

from . import Failure, JsonNumber, _trial, failed, transient
from . import _arguments as _check
from ._net import traffic
from ._sql_rows import to_dictionaries as _to_dictionaries
from ._sql_values import Json as Json
from ._sql_values import to_tuples, to_typed

_EPOCH = datetime(1970, 1, 1, tzinfo=timezone.utc)


class SqlFailed(Failure):
    """The statement was not executed: `error` is `refused`, `failed`, `too-much` or `over`; `code` and `constraint` are the database's."""

    code: Optional[str] = None
    constraint: Optional[str] = None

    def __init__(self, answer: sql.SqlError):
        if isinstance(answer, sql.SqlError_Failed):
            self.error, self.code, self.constraint = "failed", answer.value.code, answer.value.constraint
            failure = failed("sql", f"{answer.value.text} ({answer.value.code})")
        elif isinstance(answer, sql.SqlError_Refused):
            self.error = "refused"
            failure = failed("sql-refused", answer.value)
        elif isinstance(answer, sql.SqlError_TooMuch):
            self.error = "too-much"
            failure = failed("sql-too-much", answer.value)
        else:
            self.error = "over"
            failure = transient(answer.value)
        super().__init__(failure.failure, str(failure))


def _call(function: Callable[..., Any], database: str, statement: str, values: list[Any]) -> Any:
    _trial.check("run SQL")
    # The drivers must know every statement that shares their transaction.
    drivers = sys.modules.get("sprag._db.transactions")
    try:
        if drivers and traffic.current():
            texts = list(map(_unwrap_text, values))
            return drivers.current().execute_for_sdk(statement, texts, lambda: function(database, statement, values))
        return function(database, statement, values)
    except Err as error:
        # A driver's statement that restores a setting fails with a `TextError`.
        raise SqlFailed(getattr(error.value, "error", error.value)) from error


def _unwrap_text(value: Any) -> str:
    return _unwrap_text(value.value) if hasattr(value, "value") else str(value)


class Database:
    """A granted store. A list or a tuple is sent as a SQL array, and a dict as JSON.

    To send a list or a scalar as JSON, wrap it in `Json(value)`."""

    def __init__(self, name: str) -> None:
        self.name = name

    def query(self, statement: str, parameters: Iterable[Any] = ()) -> list[dict[str, Any]]:
        """Returns a dictionary for each row. Reading a name that several columns have fails as `sql-column`."""
        result = self._run(statement, parameters)
        return _to_dictionaries(result.names, to_tuples(result))

    def tuples(self, statement: str, parameters: Iterable[Any] = ()) -> list[tuple[Any, ...]]:
        """Returns each row's values by position, so that columns can have the same name."""
        return to_tuples(self._run(statement, parameters))

    def one(self, statement: str, parameters: Iterable[Any] = ()) -> Optional[dict[str, Any]]:
        """Returns the first row, if there is one."""
        return next(iter(self.query(statement, parameters)), None)

    def execute(self, statement: str, parameters: Iterable[Any] = ()) -> int:
        """Returns the number of affected rows."""
        return self._run(statement, parameters).affected

    def _run(self, statement: str, parameters: Iterable[Any]) -> sql.TypedColumns:
        return _call(sql.query_columns, *_to_arguments(self.name, statement, parameters, to_typed))


def database(name: str) -> Database:
    """The granted store of this name. Its values are the same on the embedded engine and on PostgreSQL."""
    return Database(name)


def query(database: str, statement: str, parameters: list[Any] = []) -> list[dict[str, Any]]:
    """Untyped: a dictionary for each row. The statement reaches the engine unchanged, and values depend on the engine.

    There are no arrays, and dates and JSON are returned as text. Prefer `database`."""
    found = _call(sql.query, *_to_arguments(database, statement, parameters, _to_value))
    return _to_dictionaries(found.columns, (map(_from_value, row) for row in found.rows))


def execute(database: str, statement: str, parameters: list[Any] = []) -> int:
    """Untyped, like `query`. Returns the number of affected rows."""
    return _call(sql.execute, *_to_arguments(database, statement, parameters, _to_value))


def _to_arguments(
    database: object, statement: object, parameters: object, convert: Callable[[str, Any], Any]
) -> tuple[str, str, list[Any]]:
    # These can be iterated, but would pass characters or keys.
    if isinstance(parameters, (str, bytes, Mapping)) or not isinstance(parameters, Iterable):
        raise _check.wrong_type("parameters", "a list or a tuple", parameters)
    values = [convert(f"parameters[{index}]", value) for index, value in enumerate(parameters)]
    return _check.to_text("database", database), _check.to_text("statement", statement), values


def _to_value(name: str, value: Any) -> sql.Value:
    if value is None:
        return sql.Value_Null()
    # A boolean is an integer in Python, so it comes first.
    if isinstance(value, bool):
        return sql.Value_Boolean(value)
    if isinstance(value, int):
        return sql.Value_Integer(_check.to_integer(name, value))
    if isinstance(value, JsonNumber):
        return sql.Value_Decimal(value.text)
    if isinstance(value, float):
        return sql.Value_Float(value)
    if isinstance(value, str):
        return sql.Value_Text(_check.to_text(name, value))
    if isinstance(value, bytes):
        return sql.Value_Bytes(value)
    if isinstance(value, Decimal):
        return sql.Value_Decimal(str(value))
    if isinstance(value, UUID):
        return sql.Value_Uuid(str(value))
    if isinstance(value, datetime):
        return sql.Value_Timestamp(_check.since_epoch(value) // timedelta(microseconds=1))
    raise _check.wrong_type(name, "None, a bool, a number, a str, bytes, a UUID or a datetime", value)


def _from_value(value: sql.Value) -> Any:
    if isinstance(value, sql.Value_Null):
        return None
    if isinstance(value, sql.Value_Decimal):
        return Decimal(value.value)
    if isinstance(value, sql.Value_Uuid):
        return UUID(value.value)
    if isinstance(value, sql.Value_Timestamp):
        return _EPOCH + timedelta(microseconds=value.value)
    return value.value
