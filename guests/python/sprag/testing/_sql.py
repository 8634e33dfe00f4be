"""The fake of the `sql` interface. It calls the test's stub."""

from typing import Any

from componentize_py_types import Err
from wit_world.imports import sql

from .._arguments import wrong_type
from .._sql_values import from_typed, to_typed
from ..sql import _from_value, _to_value
from ._run import current, current_for
from ._values import SqlError, Statement


def _call_stub(database: str, text: str, parameters: list[Any]) -> list[dict[str, Any]] | int:
    run = current_for("use SQL")
    if run.host.sql is None:
        raise Err(sql.SqlError_Refused("the test host has no sql stub"))
    statement = Statement(database, text, parameters)
    with run.calling_stub():
        result = run.host.sql(statement)
        if not isinstance(result, list | int | SqlError):
            raise wrong_type("the sql stub's result", "a list of dicts, a row count or a SqlError", result)
    if isinstance(result, SqlError):
        raise Err(sql.SqlError_Failed(sql.Failure(**vars(result))))
    run.statements.append(statement)
    return result


def query(database: str, text: str, parameters: list[sql.Value]) -> sql.Rows:
    rows = _call_stub(database, text, [_from_value(value) for value in parameters])
    if isinstance(rows, int) or not rows:
        return sql.Rows([], [])
    with current().calling_stub():
        return sql.Rows(list(rows[0]), [[_to_value(name, row[name]) for name in rows[0]] for row in rows])


def execute(database: str, text: str, parameters: list[sql.Value]) -> int:
    result = _call_stub(database, text, [_from_value(value) for value in parameters])
    return result if isinstance(result, int) else len(result)


def query_typed(database: str, text: str, parameters: list[sql.TypedValue]) -> sql.TypedRows:
    rows = _call_stub(database, text, [from_typed(value) for value in parameters])
    if isinstance(rows, int):
        return sql.TypedRows([], [], rows)
    columns = list(rows[0]) if rows else []
    with current().calling_stub():
        return sql.TypedRows(columns, [[to_typed(name, row[name]) for name in columns] for row in rows], len(rows))
