"""The fake of the `sql` interface. It calls the test's stub, or uses its database."""

import re
from typing import Any

from componentize_py_types import Err
from wit_world.imports import sql

from .._arguments import wrong_type
from .._db.deadlines import TIMEOUT_DIRECTIVE
from .._db.statements import split
from .._sql_values import from_typed, to_typed
from ..sql import _from_value, _to_value
from ._run import Run, current, current_for
from ._values import SqlError, Statement

_NO_DATABASE = 'a database driver needs a real database; use TestHost(handler, database="postgresql://...")'


class RequestAfterWrite(BaseException):
    """Not an `Exception`, because the host stops such a run and its code cannot catch that."""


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
    _record(run, statement)
    return result


def _record(run: Run, statement: Statement) -> None:
    run.statements.append(statement)
    run.has_written = run.has_written or any(it.effects.written for it in split(statement.text))


def _open_database(run: Run) -> Any:
    with run.calling_stub():
        # Imported late because it needs psycopg.
        from ._database import Database

        run.database = run.database or Database(str(run.host.database))
    return run.database


def _call_database(function: str, statement: Statement, *arguments: Any) -> Any:
    run = current_for("use SQL")
    database = _open_database(run)
    with run.calling_stub():
        try:
            result = getattr(database, function)(statement.text, *arguments)
        except Err as error:
            result = error
    if isinstance(result, Err):
        if isinstance(cause := getattr(result.value, "error", result.value), sql.SqlError_Refused):
            run.refuse("sql-refused", "sql-statement", cause.value)
        raise result
    _record(run, statement)
    return result


def connect(address: sql.Address, _is_only: bool) -> sql.Server:
    run = current_for("use SQL")
    if run.host.database is None:
        raise Err(sql.SqlError_Refused(_NO_DATABASE))
    database = _open_database(run)
    if any(_matches(address, *known) for known in [database.address, *map(_parse_alias, run.host.sql_aliases)]):
        return _describe(run)
    host = f"[{address.host}]" if ":" in (address.host or "") else address.host or "localhost"
    name = f"{host}:{address.port or 5432}" + (f"/{address.database}" if address.database else "")
    text = (
        f"the database {name} is not the endpoint's store, and a handler can use no other. If that address means the "
        f'store, add it in sprag.toml and to the test host: sql_aliases = ["{name}"]'
    )
    run.refuse("sql-refused", f"sql:{name}", text)
    raise Err(sql.SqlError_Refused(text))


def _describe(run: Run) -> sql.Server:
    with run.calling_stub():
        return run.database.describe()


def _parse_alias(alias: str) -> tuple[str, int, str | None]:
    with current().calling_stub():
        found = re.fullmatch(r"(?:\w+://(?:[^@/]*@)?)?(\[.*\]|/[^:]*|[^:/]+)(?::(\d+))?(?:/([^?]*))?(?:\?.*)?", alias)
        if found is None:
            raise ValueError("an entry of sql_aliases must be a URL or have the form HOST:PORT/DATABASE")
    return found[1].strip("[]"), int(found[2] or 5432), found[3] or None


def _matches(given: sql.Address, host: str, port: int, database: str | None) -> bool:
    if given.host and (given.host.lower(), given.port or 5432) != (host.lower(), port):
        return False
    return given.port in (None, port) and given.database in (None, database)


def query_driver(text: str, parameters: list[sql.DriverParameter], in_transaction: bool) -> sql.TextRows:
    if current_for("use SQL").host.database is None:
        raise Err(sql.TextError(sql.SqlError_Refused(_NO_DATABASE), []))
    timeout = re.search(rf"{TIMEOUT_DIRECTIVE}(\d+)\Z", text)
    text = text[: timeout.start()] if timeout else text
    statement = Statement("embedded", text, [getattr(it.value, "value", None) for it in parameters])
    return _call_database("query_driver", statement, parameters, in_transaction, timeout and timeout[1])


def query_in_transaction(text: str, parameters: list[sql.DriverParameter], kept: int, depth: int) -> sql.TextRows:
    run = current_for("use SQL")
    with run.calling_stub():
        run.database.set_depth(kept, depth)
    return query_driver(text, parameters, True)


def roll_back_to(level: int) -> None:
    run = current_for("use SQL")
    with run.calling_stub():
        run.database.roll_back_to(level)


def query_text(database: str, text: str, parameters: list[sql.TextParameter]) -> sql.TextRows:
    if current_for("use SQL").host.database is None:
        raise Err(sql.TextError(sql.SqlError_Refused(_NO_DATABASE), []))
    return _call_database("query_text", Statement(database, text, [it.value for it in parameters]), parameters)


def check_request(method: str) -> None:
    """Stops a run that sends a request with an unsafe method after a write."""
    run = current()
    if method in ("GET", "HEAD", "OPTIONS", "TRACE") or run.host.allow_requests_after_writes:
        return
    if not (run.has_written or (run.database and run.database.has_write_locks())):
        return
    text = (
        "the handler sends an HTTP request after a SQL write. The write commits only at the end of the run, so a "
        "repeated run can send the request again with other ids. Send the request first, use two steps of a workflow, "
        "or publish a message and send the request from its handler. If the request is safe to repeat, set "
        "allow_requests_after_writes in sprag.toml and on the test host"
    )
    run.refused_effect = run.refused_effect or ("request-after-write", f"the request was not sent: {text}")
    raise RequestAfterWrite(text)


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


def query_columns(database: str, text: str, parameters: list[sql.TypedValue]) -> sql.TypedColumns:
    result = query_typed(database, text, parameters)
    values = [sql.ColumnValues_Typed([row[index] for row in result.rows]) for index in range(len(result.columns))]
    return sql.TypedColumns(result.columns, values, len(result.rows), result.affected)
