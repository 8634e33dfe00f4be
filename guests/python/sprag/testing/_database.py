"""Executes a run's SQL in one transaction of a real PostgreSQL database."""

import json
from datetime import date
from decimal import Decimal
from pathlib import Path
from typing import Any
from uuid import UUID

import psycopg
from componentize_py_types import Err
from psycopg import pq
from wit_world.imports import sql

from .._db.backend import READ_ONLY_MARKER
from .._db.libpq import ERROR_FIELDS
from .._db.statements import split
from .._sql_values import from_typed, to_typed
from ..sql import _from_value, _to_value

_COMMANDS = "select insert update delete merge values table show set reset call lock truncate notify explain refresh"
_SETTINGS = """server_version server_encoding client_encoding DateStyle IntervalStyle TimeZone integer_datetimes
    standard_conforming_strings"""
_FIND_WRITE = b"""SELECT FROM pg_locks JOIN pg_class ON pg_class.oid = relation
    WHERE pid = pg_backend_pid() AND mode = 'RowExclusiveLock' AND relkind <> 'S'"""
_SHORTEN_TIMEOUT = """SELECT set_config('statement_timeout', %(time)s, true)
    WHERE current_setting('statement_timeout')::interval NOT BETWEEN '1ms' AND %(time)s::text::interval"""
_CATALOG = Path(__file__).with_name("catalog.sql").read_text()
_JSON_TYPES = (114, 3802)


class Database:
    def __init__(self, url: str) -> None:
        self._connection = psycopg.connect(url, autocommit=True, client_encoding="UTF8")
        self._connection.execute("BEGIN")
        self._transformer = psycopg.adapt.Transformer(self._connection)
        info = self._connection.info
        self.address = (info.host, info.port, info.dbname)
        self._settings = [(name, info.parameter_status(name)) for name in _SETTINGS.split()]
        #: The number of savepoints for a driver's levels.
        self._depth = 0

    def describe(self) -> sql.Server:
        found = json.loads(self._execute(_CATALOG, [], False, True).rows[0][0])
        lists = {name: found[name] or [] for name in ("setters", "setting_names")}
        return sql.Server(self._settings, sql.Catalog(**found | lists))

    def set_depth(self, kept: int, depth: int) -> None:
        if kept < self._depth:
            self._execute(f"RELEASE sprag_level_{kept}", [], True, False)
        for level in range(min(kept, self._depth), depth):
            self._execute(f"SAVEPOINT sprag_level_{level}", [], True, False)
        self._depth = depth

    def roll_back_to(self, level: int) -> None:
        if level < self._depth:
            self._execute(f"ROLLBACK TO sprag_level_{level}", [], True, False)
            self._depth = level + 1

    def has_write_locks(self) -> bool:
        return bool(self._connection.pgconn.exec_(_FIND_WRITE).ntuples)

    def close(self, *, commit: bool) -> None:
        with self._connection:
            self._connection.execute("COMMIT" if commit else "ROLLBACK")

    def query_text(self, text: str, parameters: list[sql.TextParameter]) -> sql.TextRows:
        """As in the host, a failed statement leaves the transaction usable."""
        self.set_depth(0, 0)
        values = [sql.DriverValue_Null() if it.value is None else sql.DriverValue_Text(it.value) for it in parameters]
        types = [it.type_oid for it in parameters]
        return self._execute(text, list(map(sql.DriverParameter, values, types)), check_statement(text), True)

    def query_driver(
        self, text: str, parameters: list[sql.DriverParameter], in_transaction: bool, milliseconds: str | None = None
    ) -> sql.TextRows:
        """A driver's savepoint commands cannot fail, and in a transaction it recovers from an error itself."""
        is_savepoint_command = check_statement(text)
        needs_savepoint = text.endswith(READ_ONLY_MARKER) or not (in_transaction or is_savepoint_command)
        if milliseconds is None or "statement_timeout" in split(text)[0].settings:
            return self._execute(text, parameters, is_savepoint_command, needs_savepoint)
        previous = self._connection.execute("SHOW statement_timeout").fetchall()[0][0]
        self._connection.execute(_SHORTEN_TIMEOUT, {"time": f"{milliseconds}ms"})
        try:
            return self._execute(text, parameters, is_savepoint_command, needs_savepoint)
        finally:
            # Otherwise the driver's rollback restores it.
            if self._connection.pgconn.transaction_status != pq.TransactionStatus.INERROR:
                self._connection.execute("SELECT set_config('statement_timeout', %s, true)", [previous])

    def _execute(
        self, text: str, parameters: list[sql.DriverParameter], is_savepoint_command: bool, needs_savepoint: bool
    ) -> sql.TextRows:
        pgconn = self._connection.pgconn
        if needs_savepoint:
            pgconn.exec_(b"SAVEPOINT sprag_statement")
        if text.endswith(READ_ONLY_MARKER):
            pgconn.exec_(b"SET LOCAL transaction_read_only = on")
        values = [getattr(it.value, "value", None) for it in parameters]
        formats = [int(isinstance(value, bytes)) for value in values]
        encoded = [value.encode() if isinstance(value, str) else value for value in values]
        result = pgconn.exec_params(text.encode(), encoded, [it.type_oid for it in parameters], formats)
        if result.status == pq.ExecStatus.FATAL_ERROR:
            if needs_savepoint:
                pgconn.exec_(b"ROLLBACK TO sprag_statement; RELEASE sprag_statement")
            raise Err(_to_error(result))
        if needs_savepoint and not is_savepoint_command:
            pgconn.exec_(b"RELEASE sprag_statement")
        indexes = range(result.nfields)
        columns = [sql.Column(_decode(result.fname(it)), result.ftype(it), result.fmod(it)) for it in indexes]
        rows = [[_decode(result.get_value(row, it)) for it in indexes] for row in range(result.ntuples)]
        return sql.TextRows(columns, rows, result.command_tuples or 0)

    def query_typed(self, text: str, parameters: list[sql.TypedValue]) -> sql.TypedRows:
        found = self._query_values(text, list(map(_from_parameter, parameters)))
        rows = [list(map(self._load_typed, found.columns, row)) for row in found.rows]
        return sql.TypedRows([column.name for column in found.columns], rows, found.affected)

    def query(self, text: str, parameters: list[sql.Value]) -> sql.Rows:
        found = self._query_values(text, list(map(_from_value, parameters)))
        rows = [list(map(self._load_untyped, found.columns, row)) for row in found.rows]
        return sql.Rows([column.name for column in found.columns], rows)

    def execute(self, text: str, parameters: list[sql.Value]) -> int:
        return self._query_values(text, list(map(_from_value, parameters))).affected

    def _query_values(self, text: str, values: list[Any]) -> sql.TextRows:
        dumped = self._transformer.dump_sequence(values, [psycopg.adapt.PyFormat.TEXT] * len(values))
        try:
            return self.query_text(text, [sql.TextParameter(_decode(value), 0) for value in dumped])
        except Err as error:
            raise Err(error.value.error) from error

    def _load(self, column: sql.Column, text: str | None) -> Any:
        """Types that `sprag.sql` has no value for stay text."""
        if text is None or column.type_oid in _JSON_TYPES:
            return text
        value = self._transformer.get_loader(column.type_oid, pq.Format.TEXT).load(text.encode())
        elements = value if isinstance(value, list) else [value]
        known = int | float | str | bytes | Decimal | UUID | date | dict | None
        return value if all(isinstance(element, known) for element in elements) else text

    def _load_typed(self, column: sql.Column, text: str | None) -> sql.TypedValue:
        if text is not None and column.type_oid in _JSON_TYPES:
            return sql.TypedValue_Scalar(sql.Scalar_Json(text))
        return to_typed(column.name, self._load(column, text))

    def _load_untyped(self, column: sql.Column, text: str | None) -> sql.Value:
        value = self._load(column, text)
        return _to_value(column.name, text if type(value) in (list, date) else value)


def check_statement(text: str) -> bool:
    """Refuses the kinds of statements that the host refuses. Returns whether this one manages a savepoint."""
    match split(text):
        case [one] if one.command in ("savepoint", "release") or (one.command == "rollback" and "to" in one.tokens):
            return True
        case [one] if one.command in _COMMANDS.split():
            return False
    reason = "a handler can send only one statement that reads or changes rows, or manages a savepoint or a setting"
    raise Err(sql.TextError(sql.SqlError_Refused(reason), []))


def _from_parameter(value: sql.TypedValue) -> Any:
    """JSON stays text."""
    if isinstance(value, sql.TypedValue_Array):
        return [_from_parameter(sql.TypedValue_Scalar(element)) for element in value.value]
    return value.value.value if isinstance(value.value, sql.Scalar_Json) else from_typed(value)


def _decode(data: bytes | None) -> str | None:
    return None if data is None else str(data, "utf-8")


def _to_error(result: Any) -> sql.TextError:
    fields = {name: text for code, name in ERROR_FIELDS.items() if (text := _decode(result.error_field(ord(code))))}
    if "code" not in fields:
        raise psycopg.OperationalError(result.get_error_message())
    failure = sql.Failure(fields.pop("code"), fields.get("constraint"), fields.pop("message"))
    return sql.TextError(sql.SqlError_Failed(failure), list(fields.items()))
