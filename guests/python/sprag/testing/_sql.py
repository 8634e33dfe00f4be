"""The fake of the `sql` interface. It calls the test's stub, or uses its database."""

from typing import Any

from componentize_py_types import Err
from wit_world.imports import sql

from .._arguments import wrong_type
from .._sql_values import from_typed, to_typed
from ..sql import _from_value, _to_value
from ._run import current, current_for
from ._values import SqlError, Statement


def _call_stub(statement: Statement) -> list[dict[str, Any]] | int:
    run = current_for("use SQL")
    if run.host.sql is None:
        raise Err(sql.SqlError_Refused("the test host has no sql stub"))
    with run.calling_stub():
        result = run.host.sql(statement)
        if not isinstance(result, list | int | SqlError):
            raise wrong_type("the sql stub's result", "a list of dicts, a row count or a SqlError", result)
    if isinstance(result, SqlError):
        raise Err(sql.SqlError_Failed(sql.Failure(**vars(result))))
    run.statements.append(statement)
    return result


def _call_database(function: str, statement: Statement, parameters: list[Any]) -> Any:
    run = current_for("use SQL")
    with run.calling_stub():
        # Imported late because it needs psycopg.
        from ._database import Database

        run.database = run.database or Database(str(run.host.database))
        try:
            result = getattr(run.database, function)(statement.text, parameters)
        except Err as error:
            result = error
    if isinstance(result, Err):
        raise result
    run.statements.append(statement)
    return result


def query_text(database: str, text: str, parameters: list[sql.TextParameter]) -> sql.TextRows:
    if current_for("use SQL").host.database is None:
        reason = 'a database driver needs a real database; use TestHost(handler, database="postgresql://...")'
        raise Err(sql.TextError(sql.SqlError_Refused(reason), []))
    return _call_database("query_text", Statement(database, text, [it.value for it in parameters]), parameters)


def query(database: str, text: str, parameters: list[sql.Value]) -> sql.Rows:
    statement = Statement(database, text, [_from_value(value) for value in parameters])
    if current().host.database is not None:
        return _call_database("query", statement, parameters)
    rows = _call_stub(statement)
    if isinstance(rows, int) or not rows:
        return sql.Rows([], [])
    with current().calling_stub():
        return sql.Rows(list(rows[0]), [[_to_value(name, row[name]) for name in rows[0]] for row in rows])


def execute(database: str, text: str, parameters: list[sql.Value]) -> int:
    statement = Statement(database, text, [_from_value(value) for value in parameters])
    if current().host.database is not None:
        return _call_database("execute", statement, parameters)
    result = _call_stub(statement)
    return result if isinstance(result, int) else len(result)


def query_typed(database: str, text: str, parameters: list[sql.TypedValue]) -> sql.TypedRows:
    statement = Statement(database, text, [from_typed(value) for value in parameters])
    if current().host.database is not None:
        return _call_database("query_typed", statement, parameters)
    rows = _call_stub(statement)
    if isinstance(rows, int):
        return sql.TypedRows([], [], rows)
    columns = list(rows[0]) if rows else []
    with current().calling_stub():
        return sql.TypedRows(columns, [[to_typed(name, row[name]) for name in columns] for row in rows], len(rows))
