"""The connection and result objects that psycopg expects from libpq. A statement has ended when it is flushed."""

import sys
from collections.abc import Sequence
from contextvars import ContextVar
from dataclasses import replace
from typing import Any, NoReturn

from componentize_py_types import Err
from wit_world.imports import sql

from .. import _refusals
from .._net import traffic
from . import transactions
from .backend import Backend, Result, from_host_error
from .imports import disable_psycopg_speedups
from .libpq_functions import Escaping
from .server import Server

disable_psycopg_speedups()
try:
    import psycopg
    from psycopg import pq
except ModuleNotFoundError as error:
    error.add_note("Sprag's database drivers need psycopg. Add psycopg to requirements.txt or pyproject.toml.")
    raise

#: The host's error fields, by their letters in PostgreSQL's protocol.
ERROR_FIELDS = {
    "S": "severity",
    "V": "severity",
    "C": "code",
    "M": "message",
    "D": "detail",
    "H": "hint",
    "P": "position",
    "p": "internalPosition",
    "q": "internalQuery",
    "W": "where",
    "s": "schema",
    "t": "table",
    "c": "column",
    "d": "dataType",
    "n": "constraint",
    "F": "file",
    "L": "line",
    "R": "routine",
}
_MESSAGE_LINES = {"message": "", "detail": "DETAIL:  ", "hint": "HINT:  ", "where": "CONTEXT:  "}
#: These hold for all of the host's connections, so top-level code can quote values.
_CONSTANT_SETTINGS = {b"client_encoding": b"UTF8", b"standard_conforming_strings": b"on"}

#: False inside SQLAlchemy's synchronous code, which cannot wait for another task without greenlet.
can_suspend = ContextVar("can suspend", default=True)


def refuse(name: str, text: str) -> NoReturn:
    raise psycopg.NotSupportedError(_refusals.report(name, text))


def _to_parameter(data: bytes | None, type_oid: int, is_binary: int) -> sql.DriverParameter:
    if data is None:
        return sql.DriverParameter(sql.DriverValue_Null(), type_oid)
    value = sql.DriverValue_Binary(bytes(data)) if is_binary else sql.DriverValue_Text(str(data, "utf-8"))
    return sql.DriverParameter(value, type_oid)


class PGresult:
    def __init__(self, result: Result) -> None:
        self.result = result
        self.nfields = len(result.columns)
        self.ntuples = len(result.rows)
        self.command_status = result.tag.encode()
        self.command_tuples = result.affected
        if result.error:
            self.status = pq.ExecStatus.FATAL_ERROR
        elif result.columns or result.tag.startswith("SELECT"):
            self.status = pq.ExecStatus.TUPLES_OK
        else:
            self.status = pq.ExecStatus.COMMAND_OK if result.tag else pq.ExecStatus.EMPTY_QUERY

    def fname(self, column: int) -> bytes:
        return self.result.columns[column].name.encode()

    def ftype(self, column: int) -> int:
        return self.result.columns[column].type_oid

    def fmod(self, column: int) -> int:
        return self.result.columns[column].type_modifier

    def fsize(self, _column: int) -> int:
        return -1

    def fformat(self, _column: int) -> int:
        return pq.Format.TEXT

    def get_value(self, row: int, column: int) -> bytes | None:
        text = self.result.rows[row][column]
        return None if text is None else text.encode()

    def error_field(self, code: int) -> bytes | None:
        text = self.result.error.get(ERROR_FIELDS[chr(code)])
        return None if text is None else text.encode()

    def get_error_message(self, _encoding: str = "") -> str:
        fields = self.result.error
        return "\n".join(label + fields[name] for name, label in _MESSAGE_LINES.items() if name in fields)


class PGconn:
    _encoding = "utf-8"
    db = host = user = b"sprag"
    port = b"5432"
    pipeline_status = pq.PipelineStatus.OFF

    def __init__(self, backend: Backend) -> None:
        self.backend = backend
        self.status = pq.ConnStatus.OK
        #: Whether `flush` may postpone a statement until another connection's transaction has ended.
        self.may_postpone = False
        self.unsent: tuple[str, list[sql.DriverParameter]] | None = None
        self._is_single_row_mode = False
        self._results: list[PGresult] = []

    @property
    def server(self) -> Server:
        self._connect()
        return transactions.current().server

    @property
    def server_version(self) -> int:
        return self.server.version

    @property
    def transaction_status(self) -> int:
        if self.status != pq.ConnStatus.OK:
            return pq.TransactionStatus.UNKNOWN
        if transaction := self.backend.transaction:
            return pq.TransactionStatus.INERROR if transaction.has_failed else pq.TransactionStatus.INTRANS
        return pq.TransactionStatus.IDLE

    def parameter_status(self, name: bytes) -> bytes | None:
        if name in _CONSTANT_SETTINGS:
            return _CONSTANT_SETTINGS[name]
        value = self._connect().get(name.decode().lower())
        return None if value is None else value.encode()

    def _connect(self) -> dict[str, str]:
        try:
            return self.backend.connect()
        except Err as error:
            raise psycopg.errors.error_from_result(PGresult(from_host_error(error.value))) from None

    def send_query(self, command: bytes) -> None:
        self.send_query_params(command, None)

    def send_query_params(
        self,
        command: bytes,
        param_values: Sequence[bytes | None] | None,
        param_types: Sequence[int] | None = None,
        param_formats: Sequence[int] | None = None,
        result_format: int = 0,
    ) -> None:
        if self.status != pq.ConnStatus.OK:
            raise psycopg.OperationalError("the connection is closed")
        if result_format:
            refuse("sql-statement", "a handler's SQL has no binary results; remove binary=True")
        values = param_values or ()
        parameters = list(map(_to_parameter, values, param_types or (), param_formats or [0] * len(values)))
        self.unsent = (command.decode(), parameters)
        self._is_single_row_mode = False

    def set_single_row_mode(self) -> None:
        self._is_single_row_mode = True

    def flush(self) -> int:
        """Returns 1 if it has postponed the statement."""
        if self.unsent is None:
            return 0
        text, parameters = self.unsent
        if self.may_postpone and self.backend.must_wait(text):
            return 1
        self.unsent = None
        self._results = [PGresult(result) for result in reversed(self.backend.execute(text, parameters))]
        if self._is_single_row_mode:
            self._split_rows()
        return 0

    def _split_rows(self) -> None:
        """`Cursor.stream` expects a result for each row, and then an empty one."""
        whole = self._results[-1].result
        self._results = [PGresult(replace(whole, rows=[]))]
        for row in reversed(whole.rows):
            self._results.append(PGresult(replace(whole, rows=[row])))
            self._results[-1].status = pq.ExecStatus.SINGLE_TUPLE

    def get_result(self) -> PGresult | None:
        return self._results.pop() if self._results else None

    def is_busy(self) -> int:
        return 0

    def notifies(self) -> None:
        return None

    def enter_pipeline_mode(self) -> NoReturn:
        refuse("sql-statement", "a handler's SQL has no pipeline mode; execute the statements directly")

    def finish(self) -> None:
        self.status = pq.ConnStatus.BAD
        self.backend.close_scope()
        self.backend.end(commit=False)


def _share_psycopg() -> None:
    """In a unit test, psycopg also serves connections of the real libpq."""
    if sys.modules["psycopg._cmodule"]._psycopg:
        raise RuntimeError(
            "psycopg has loaded its C adapters, which cannot use Sprag's connections. Import sprag.testing before "
            "psycopg, for example in conftest.py, or set PSYCOPG_IMPL=python"
        )
    real_escaping = pq.Escaping
    has_pipelines = psycopg.Pipeline.is_supported()

    def create_escaping(conn: Any = None) -> Any:
        return Escaping(conn) if isinstance(conn, PGconn) else real_escaping(conn)

    for name in ("psycopg.pq", "psycopg.sql", "psycopg.types.string"):
        vars(sys.modules[name])["Escaping"] = create_escaping
    for pipeline in (psycopg.Pipeline, psycopg.AsyncPipeline):
        pipeline.is_supported = staticmethod(lambda: has_pipelines and not traffic.current())


if tuple(map(int, psycopg.__version__.split(".")[:2])) in ((3, 0), (3, 1)):
    raise ImportError(f"Sprag's database drivers need psycopg 3.2 or later; upgrade it from {psycopg.__version__}")
if sys.platform != "wasi":
    _share_psycopg()
