"""The server's side of one connection: PostgreSQL's transaction commands and their rules."""

import re
from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import partial

from componentize_py_types import Err
from wit_world.imports import sql

from .. import _refusals, _trial
from .._net import traffic
from . import deadlines, transactions
from .address import Address
from .coordinator import Coordinator, Level, Settings, Transaction
from .effect_scopes import EffectScope
from .options import resolve_settings
from .server import query, send
from .statements import Effects, Statement, parse_setting_name, split, unquote

#: The host refuses the writes of a statement that ends with this, also those inside functions.
READ_ONLY_MARKER = "\n--sprag:read-only"
_ISOLATION_ADVICE = "a run's transaction is READ COMMITTED. Lock rows with FOR UPDATE, or order messages by session"
#: Connect hooks often make these settings. The host manages the real connection, which has these values.
_NO_EFFECT = re.compile(
    r"(session |local )?((idle_\w+_timeout|transaction_timeout|tcp_\w+) (=|to) .+"
    r"|(client_encoding (=|to)|names) '?utf-?8'?|standard_conforming_strings (=|to) '?on'?)"
)
_MODE = re.compile(r"isolation level read (?:un)?committed|read only|read write|(?:not )?deferrable|,")
#: psycopg reads these to parse values, so it must get them in the server's spelling.
_REPORTED = ("datestyle", "intervalstyle", "timezone")
_ENDING_COMMANDS = ("commit", "end", "rollback", "abort")
_CONTROL_COMMANDS = (*_ENDING_COMMANDS, "begin", "start", "savepoint", "release", "set", "reset")
_SET_CONFIG = "SELECT set_config($1, $2, true)"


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


def refuse_isolation(level: str) -> str:
    """Returns the error's text."""
    return _refusals.report("sql-statement", f"{level} is not available: {_ISOLATION_ADVICE}")


def from_host_error(error: sql.TextError) -> Result:
    match error.error:
        case sql.SqlError_Failed(failure):
            return Result(error=_error(failure.code, failure.text).error | dict(error.fields))
        case sql.SqlError_Refused(text):
            return _error("0A000", text)
        case sql.SqlError_TooMuch(text):
            return _error("54000", text)
    return _error("40000", error.error.value)


def _needs_transaction(statement: Statement) -> bool:
    if statement.command in (*_ENDING_COMMANDS, "savepoint", "release"):
        return False
    return statement.effects.may_write or bool(statement.settings)


def _release_scopes(levels: list[Level]) -> None:
    for level in levels:
        if level.scope:
            level.scope.release()


class Backend:
    _coordinator: Coordinator

    def __init__(self, address: Address, options: str | None, server_settings: dict[str, str]) -> None:
        #: Empty until the connection's first use.
        self.settings: dict[str, str] = {}
        self._initial_settings = self.settings
        self._resolve_settings = partial(resolve_settings, options, server_settings)
        self._address = address
        #: As psycopg2 does, it then replaces any other date style.
        self.prefers_iso_dates = False
        #: Whether tasks await its statements, so that their timeouts apply.
        self.is_async = False
        self._has_started = False
        self._transaction: Transaction | None = None
        self._scope: EffectScope | None = None

    @property
    def transaction(self) -> Transaction | None:
        """The end of a run or step also ends it, and one that was begun outside does not extend into them."""
        if self._transaction is None or not self._transaction.levels:
            return None
        scope = traffic.current()
        return self._transaction if scope is None or scope.transactions is self._coordinator else None

    def connect(self) -> dict[str, str]:
        """Returns the connection's settings as the server reports them, or raises the host's `TextError`."""
        coordinator = transactions.current()
        try:
            defaults = coordinator.connect(self._address)
        except Err as error:
            raise Err(sql.TextError(error.value, [])) from error
        has_settings = coordinator.server.has_catalogs
        if not self._has_started:
            self._start(coordinator, defaults, has_settings)
        return defaults | (self.transaction.settings.current if self.transaction else self.settings)

    def must_wait(self, text: str) -> bool:
        """Whether these statements need the end of another connection's transaction."""
        coordinator = transactions.find()
        if coordinator is None or coordinator.holder in (None, self.transaction):
            return False
        return any(statement.command not in _ENDING_COMMANDS for statement in split(text))

    def open_scope(self) -> None:
        """From now on, the run's effects belong to this connection's transaction."""
        if traffic.current() and not (self._scope and self._scope.is_open):
            self.use_scope(EffectScope(transactions.current()))

    def use_scope(self, scope: EffectScope) -> None:
        self.end_scope(commit=True)
        self._scope = scope
        scope.change_checks.append(self.has_changes)

    def use_savepoint_scope(self, scope: EffectScope) -> None:
        """For a session whose whole transaction is the newest savepoint."""
        if transaction := self.transaction:
            level = transaction.levels[-1]
            _release_scopes([level])
            level.scope = scope
            level.effects = Effects()
            scope.change_checks.append(partial(self._coordinator.has_changes, transaction, level.effects))

    def has_changes(self) -> bool:
        return self.transaction is not None and self._coordinator.has_changes(self.transaction)

    def end_scope(self, *, commit: bool) -> None:
        if self._scope:
            if not commit:
                self._scope.roll_back()
            self._scope.release()

    def close_scope(self) -> None:
        """Precedes a rollback that the program has not asked for."""
        if self._scope:
            self._scope.close()

    def execute(self, text: str, parameters: list[sql.DriverParameter]) -> list[Result]:
        """Outside a transaction, the statements get one of their own. A single read needs none."""
        _trial.check("run SQL")
        texts = [it.value.value if isinstance(it.value, sql.DriverValue_Text) else None for it in parameters]
        statements = split(text, texts)
        if any(statement.command not in _ENDING_COMMANDS for statement in statements):
            try:
                self.connect()
            except Err as error:
                self._abort()
                return [from_host_error(error.value)]
        if parameters and len(statements) > 1:
            self._abort()
            return [_error("42601", "cannot insert multiple commands into a prepared statement")]
        results = []
        is_implicit = False
        for statement in statements:
            if statement.command in ("begin", "start"):
                is_implicit = False
            elif self.transaction is None and (len(statements) > 1 or _needs_transaction(statement)):
                is_implicit = True
                self._begin()
            results.append(self._execute_statement(statement, parameters))
            if results[-1].error:
                self._abort()
                break
        if is_implicit and (end := self._end_transaction(commit=True)).error:
            results[-1] = end
        return results or [Result()]

    def end(self, *, commit: bool) -> Result:
        transaction = self.transaction
        savepoints = transaction.levels[1:] if transaction else []
        must_protect = transaction and self._coordinator.effect_count > 0 and transaction.effects.may_write
        result = self._end_transaction(commit=commit)
        _release_scopes(savepoints)
        if self._scope and self._scope.is_open and must_protect and result.tag == "COMMIT":
            self._scope.protect_effects()
        self.end_scope(commit=result.tag == "COMMIT")
        return result

    def _start(self, coordinator: Coordinator, defaults: dict[str, str], has_settings: bool) -> None:
        """Takes the first settings from the connection's options."""
        settings = self._resolve_settings()
        if not has_settings:
            # The embedded engine would refuse them. `limits.sql_time` still applies.
            settings = {name: value for name, value in settings.items() if not name.endswith("_timeout")}
        if self.prefers_iso_dates and not settings.get("datestyle", defaults["datestyle"]).startswith("ISO"):
            parts = settings.get("datestyle", "").split(",")
            orders = [part for part in parts if part.strip().lower() not in ("", "iso", "sql", "postgres", "german")]
            settings["datestyle"] = ",".join(["ISO", *orders])
        for name in _REPORTED:
            if name in settings and settings[name] != defaults[name]:
                statement = split(_SET_CONFIG, [name])[0]
                assign = partial(query, _SET_CONFIG, name, settings[name])
                settings[name] = coordinator.execute(Transaction({}), statement, assign).rows[0][0]
        self.settings = self._initial_settings = settings
        self._has_started = True

    def _end_transaction(self, *, commit: bool) -> Result:
        transaction = self.transaction
        if transaction is None:
            return Result("COMMIT" if commit else "ROLLBACK")
        result = Result("ROLLBACK")
        if commit and not transaction.has_failed:
            try:
                self._coordinator.commit(transaction)
            except Err as error:
                result = from_host_error(error.value)
            else:
                self.settings = transaction.settings.lasting
                return Result("COMMIT")
        self._coordinator.roll_back(transaction, 0)
        self._coordinator.release(transaction, 0)
        return result

    def _begin(self) -> None:
        if self.transaction is None:
            self._coordinator = transactions.current()
            self._transaction = self._coordinator.begin(self.settings)

    def _abort(self) -> None:
        """Undoes the innermost level at once, as the host expects after a failed statement."""
        if transaction := self.transaction:
            transaction.has_failed = True
            self._coordinator.roll_back(transaction, len(transaction.levels) - 1)

    def _execute_statement(self, statement: Statement, parameters: list[sql.DriverParameter]) -> Result:
        transaction = self.transaction
        words = statement.tokens if statement.keyword in _CONTROL_COMMANDS else [statement.keyword]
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
                self.open_scope()
                return self._set_modes("BEGIN", " ".join(modes))
            case ["set", "transaction", *modes]:
                return self._set_modes("SET", " ".join(modes))
            case ["set", *assignment] if _NO_EFFECT.fullmatch(" ".join(assignment)):
                return Result("SET")
            case ["savepoint", name]:
                return self._use_savepoint("SAVEPOINT", unquote(name))
            case ["release", name] | ["release", "savepoint", name]:
                return self._use_savepoint("RELEASE SAVEPOINT", unquote(name))
            case ["reset", *setting] if transaction:
                return self._reset(transaction, parse_setting_name(setting))
            # The embedded engine ignores the marker.
            case _ if transaction and transaction.is_read_only and statement.command in ("insert", "update", "delete"):
                return _error("25006", f"cannot execute {statement.command.upper()} in a read-only transaction")
        return self._send(statement, parameters)

    def _set_modes(self, tag: str, modes: str) -> Result:
        if unsupported := _MODE.sub("", modes).strip():
            return _error("0A000", refuse_isolation(unsupported.upper()))
        if self.transaction and ("read only" in modes or "read write" in modes):
            self.transaction.is_read_only = "read only" in modes
        return Result(tag)

    def _reset(self, transaction: Transaction, name: str) -> Result:
        def reset(settings: dict[str, str]) -> dict[str, str]:
            return self._initial_settings | {key: value for key, value in settings.items() if name not in (key, "all")}

        self._coordinator.save_function_settings()
        transaction.settings = Settings(reset(transaction.settings.current), reset(transaction.settings.lasting))
        return Result("RESET")

    def _use_savepoint(self, command: str, name: str) -> Result:
        transaction = self.transaction
        if transaction is None:
            return _error("25P01", f"{command} can only be used in transaction blocks")
        depths = [depth for depth, level in enumerate(transaction.levels) if level.name == name]
        if command == "SAVEPOINT":
            self._coordinator.save_function_settings()
            transaction.levels.append(Level(name, transaction.settings, scope=EffectScope(self._coordinator)))
        elif not depths:
            return _error("3B001", f'savepoint "{name}" does not exist')
        elif command == "RELEASE SAVEPOINT":
            _release_scopes(transaction.levels[depths[-1] :])
            self._coordinator.release(transaction, depths[-1])
        else:
            _release_scopes(transaction.levels[depths[-1] + 1 :])
            if scope := transaction.levels[depths[-1]].scope:
                scope.roll_back()
            self._coordinator.roll_back(transaction, depths[-1])
            transaction.has_failed = False
        return Result(command.split()[0])

    def _send(self, statement: Statement, parameters: list[sql.DriverParameter]) -> Result:
        coordinator = transactions.current()
        owner = self.transaction or Transaction(self.settings)
        text = statement.text + READ_ONLY_MARKER if owner.is_read_only else statement.text
        deadline = deadlines.find() if self.is_async else None
        if deadline:
            text += deadline.to_directive()
        try:
            found = coordinator.execute(owner, statement, partial(send, text, parameters))
        except Err as error:
            return from_host_error(error.value)
        # The embedded engine cannot interrupt a write, so the error undoes it.
        if deadline and deadline.seconds_left <= 0:
            return _error("57014", "canceling statement due to statement timeout")
        tag = {"insert": "INSERT 0", "values": "SELECT", "table": "SELECT"}.get(statement.command)
        if tag or statement.command in ("select", "update", "delete", "merge"):
            tag = f"{tag or statement.command.upper()} {found.affected}"
            return Result(tag, found.columns, found.rows, found.affected)
        return Result(statement.command.upper(), found.columns, found.rows)
