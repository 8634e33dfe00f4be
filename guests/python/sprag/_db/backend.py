"""The server's side of one connection: PostgreSQL's transaction commands and their rules."""

import re
from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import partial

from componentize_py_types import Err
from wit_world.imports import sql

from .._net import traffic
from ..sql import SqlFailed
from . import transactions
from .statements import Statement, split, unquote
from .transactions import Entry, Level, Transaction

_MODE = re.compile(r"isolation level read (?:un)?committed|read only|read write|(?:not )?deferrable|,")
_DESCRIBE_SERVER = (
    "SELECT current_setting('server_version_num'), current_setting('TimeZone'), current_schema(), "
    "to_regtype('hstore')::oid, to_regtype('hstore[]')::oid"
)


@dataclass
class Server:
    """The defaults describe the embedded engine."""

    has_catalogs: bool = False
    version: int = 150000
    time_zone: str = "UTC"
    schema: str = "public"
    #: The ids of the type and of its array.
    hstore: tuple[int, int] | None = None


def describe_server() -> Server:
    """Needs one statement, where an ORM would send several for every message."""
    try:
        version, time_zone, schema, hstore, hstore_array = transactions.query(_DESCRIBE_SERVER).rows[0]
    except Err as error:
        failure = SqlFailed(error.value.error)
        # The embedded engine lacks these functions. A missing grant is reported again by the next statement.
        if failure.error == "refused" or (failure.code or "").startswith(("42", "0A")):
            return Server()
        raise failure from error
    return Server(True, int(version), time_zone, schema, (int(hstore), int(hstore_array)) if hstore else None)


@dataclass
class Result:
    tag: str = ""
    columns: Sequence[sql.Column] = ()
    rows: Sequence[Sequence[str | None]] = ()
    affected: int | None = None
    #: `code`, `message` and the host's error fields. Empty after a success.
    error: dict[str, str] = field(default_factory=dict)


def _error(code: str, message: str) -> Result:
    return Result(error={"severity": "ERROR", "code": code, "message": message})


def _from_host_error(error: sql.TextError) -> Result:
    match error.error:
        case sql.SqlError_Failed(failure):
            return Result(error=_error(failure.code, failure.text).error | dict(error.fields))
        case sql.SqlError_Refused(text):
            return _error("0A000", text)
        case sql.SqlError_TooMuch(text):
            return _error("54000", text)
    return _error("40000", error.error.value)


class Backend:
    _coordinator: transactions.Coordinator

    def __init__(self, settings: dict[str, str]) -> None:
        self.settings = settings
        self._transaction: Transaction | None = None

    @property
    def transaction(self) -> Transaction | None:
        """The end of a run or step also ends it, and one that was begun outside does not extend into them."""
        if self._transaction is None or not self._transaction.levels:
            return None
        scope = traffic.current()
        return self._transaction if scope is None or scope.transactions is self._coordinator else None

    def execute(self, text: str, parameters: list[sql.TextParameter]) -> list[Result]:
        """Several statements outside a transaction succeed or fail together."""
        statements = split(text)
        if parameters and len(statements) > 1:
            self._abort()
            return [_error("42601", "cannot insert multiple commands into a prepared statement")]
        results = []
        is_implicit = False
        for statement in statements:
            if statement.command in ("begin", "start"):
                is_implicit = False
            elif len(statements) > 1 and self.transaction is None:
                is_implicit = True
                self._begin()
            results.append(self._execute_statement(statement, parameters))
            if results[-1].error:
                self._abort()
                break
        if is_implicit:
            self.end(commit=True)
        return results or [Result()]

    def end(self, *, commit: bool) -> Result:
        if transaction := self.transaction:
            commit = commit and not transaction.has_failed
            if not commit:
                self._coordinator.roll_back(transaction, 0)
            self._coordinator.release(transaction, 0)
        return Result("COMMIT" if commit else "ROLLBACK")

    def _begin(self) -> None:
        if self.transaction is None:
            self._coordinator = transactions.current()
            self._transaction = self._coordinator.begin(self.settings)

    def _abort(self) -> None:
        """Undoes the innermost level now, so that another connection can record the error without being redone."""
        if transaction := self.transaction:
            transaction.has_failed = True
            self._coordinator.roll_back(transaction, len(transaction.levels) - 1)

    def _execute_statement(self, statement: Statement, parameters: list[sql.TextParameter]) -> Result:
        transaction = self.transaction
        words = statement.tokens
        if words[0] in ("begin", "commit", "end", "rollback", "abort") and words[1:2] in (["work"], ["transaction"]):
            words = [words[0], *words[2:]]
        match words:
            case ["commit" | "end"]:
                return self.end(commit=True)
            case ["rollback" | "abort"]:
                return self.end(commit=False)
            case ["rollback", "to", name] | ["rollback", "to", "savepoint", name]:
                return self._use_savepoint("ROLLBACK TO SAVEPOINT", unquote(name))
            case _ if transaction and transaction.has_failed:
                return _error(
                    "25P02", "current transaction is aborted, commands ignored until end of transaction block"
                )
            case ["begin", *modes] | ["start", "transaction", *modes]:
                self._begin()
                return self._set_modes("BEGIN", " ".join(modes))
            case ["set", "transaction", *modes]:
                return self._set_modes("SET", " ".join(modes))
            case ["savepoint", name]:
                return self._use_savepoint("SAVEPOINT", unquote(name))
            case ["release", name] | ["release", "savepoint", name]:
                return self._use_savepoint("RELEASE SAVEPOINT", unquote(name))
            case _ if transaction and transaction.is_read_only and statement.writes:
                return _error("25006", f"cannot execute {statement.command.upper()} in a read-only transaction")
        return self._send(statement, parameters)

    def _set_modes(self, tag: str, modes: str) -> Result:
        if unsupported := _MODE.sub("", modes).strip():
            advice = "a run's transaction is READ COMMITTED. Lock rows with FOR UPDATE, or order messages by session"
            return _error("0A000", f"{unsupported.upper()} is not available: {advice}")
        if self.transaction and ("read only" in modes or "read write" in modes):
            self.transaction.is_read_only = "read only" in modes
        return Result(tag)

    def _use_savepoint(self, command: str, name: str) -> Result:
        transaction = self.transaction
        if transaction is None:
            return _error("25P01", f"{command} can only be used in transaction blocks")
        depths = [depth for depth, level in enumerate(transaction.levels) if level.name == name]
        if command == "SAVEPOINT":
            transaction.levels.append(Level(name, transaction.settings))
        elif not depths:
            return _error("3B001", f'savepoint "{name}" does not exist')
        elif command == "RELEASE SAVEPOINT":
            self._coordinator.release(transaction, depths[-1])
        else:
            self._coordinator.roll_back(transaction, depths[-1])
            transaction.has_failed = False
        return Result(command.split()[0])

    def _send(self, statement: Statement, parameters: list[sql.TextParameter]) -> Result:
        entry = Entry(
            statement,
            partial(sql.query_text, "embedded", statement.text, parameters),
            self.transaction,
            (self.transaction or self).settings,
            statement.find_settings([parameter.value for parameter in parameters]),
        )
        try:
            found = transactions.current().execute(entry)
        except Err as error:
            return _from_host_error(error.value)
        tag = {"insert": "INSERT 0", "values": "SELECT", "table": "SELECT"}.get(statement.command)
        if tag or statement.command in ("select", "update", "delete", "merge"):
            tag = f"{tag or statement.command.upper()} {found.affected}"
            return Result(tag, found.columns, found.rows, found.affected)
        return Result(statement.command.upper(), found.columns, found.rows)
