"""Runs the transactions of all connections inside the run's one transaction.

A transaction gets a host savepoint before its first write. Savepoints form one stack, so a rollback also undoes the
later statements of other connections. Those are kept in a log and executed again. If one then has another result, the
code has seen data that is no longer true, and the run fails.
"""

import asyncio
import gc
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Any, NoReturn

from componentize_py_types import Err
from wit_world.imports import sql

from .. import failed, log
from .._net import traffic
from ..sql import SqlFailed
from .statements import Statement, split

#: The transactions that a task does not wait for: its own, and those in which it was created.
_entered: ContextVar[tuple["Transaction", ...]] = ContextVar("transactions", default=())


def query(text: str, *values: str) -> sql.TextRows:
    return sql.query_text("embedded", text, [sql.TextParameter(value, 0) for value in values])


def _current_task() -> asyncio.Task[Any] | None:
    return asyncio.current_task() if asyncio._get_running_loop() else None


@dataclass(eq=False)
class Level:
    """The start of a transaction, or one of its savepoints."""

    name: str | None
    settings: dict[str, str]
    first_write: "Entry | None" = None


class Transaction:
    def __init__(self, settings: dict[str, str]) -> None:
        #: Replaced instead of changed, because levels and entries share it.
        self.settings = settings
        #: Empty once the transaction has ended.
        self.levels = [Level(None, settings)]
        self.locks: set[str] = set()
        self.updated_tables: set[str] = set()
        #: A concurrent task has changed a table in which it holds row locks, so its next write could lose that change.
        self.is_overtaken = False
        self.has_failed = False
        self.is_read_only = False
        #: The last task that used it.
        self.task = _current_task()

    @property
    def is_busy(self) -> bool:
        """Whether other transactions could notice it."""
        return bool(self.levels and (self.locks or self.levels[0].first_write))


@dataclass(eq=False)
class Entry:
    """A statement, with everything that is needed to execute it again."""

    statement: Statement
    send: Callable[[], Any]
    owner: Transaction | None = None
    settings: dict[str, str] = field(default_factory=dict)
    changed_settings: Sequence[str] = ()
    #: The host's result or error.
    outcome: Any = None

    @property
    def needs_savepoint(self) -> bool:
        return self.owner is not None and any(level.first_write is self for level in self.owner.levels)


@dataclass
class _Savepoint:
    entry: Entry
    log_position: int
    overrides: dict[str, tuple[str, str]]


class Coordinator:
    """The transactions of one run or step."""

    def __init__(self) -> None:
        self._open: list[Transaction] = []
        self._savepoints: list[_Savepoint] = []
        self._log: list[Entry] = []
        #: The settings that a connection has changed on the server, with their original and current values.
        self._overrides: dict[str, tuple[str, str]] = {}
        self._waiters: list[asyncio.Future[bool]] = []
        self._failure: BaseException | None = None

    def begin(self, settings: dict[str, str]) -> Transaction:
        transaction = Transaction(settings)
        self._open.append(transaction)
        return transaction

    def execute(self, entry: Entry) -> Any:
        """Returns the host's result, or raises its error."""
        if self._failure:
            raise self._failure
        owner = entry.owner
        with self._exclusively(), self._checking_locks(entry):
            if owner and entry.statement.may_write:
                for level in owner.levels:
                    level.first_write = level.first_write or entry
            entry.outcome = self._send(entry)
        if isinstance(entry.outcome, Err):
            raise entry.outcome
        if owner:
            owner.settings = {name: value for name, (_, value) in self._overrides.items()}
            owner.locks |= entry.statement.locks
            owner.task = _current_task()
            owner.updated_tables |= entry.statement.updated_tables
            _enter([owner])
        return entry.outcome

    def execute_for_sdk(self, text: str, send: Callable[[], Any]) -> Any:
        """Executes a statement of `sprag.sql`, which belongs to no connection."""
        statements = split(text)
        if not statements:
            return send()
        if self._savepoints and statements[0].command in ("savepoint", "release", "rollback"):
            reason = "sprag.sql cannot use savepoints while a connection has uncommitted writes; use the connection's"
            raise Err(sql.SqlError_Refused(reason))
        return self.execute(Entry(statements[0], send))

    def roll_back(self, transaction: Transaction, depth: int) -> None:
        """Returns to the start of a level, which stays open."""
        del transaction.levels[depth + 1 :]
        transaction.settings = transaction.levels[depth].settings
        first_write = transaction.levels[depth].first_write
        if first_write is None or self._failure:
            return
        with self._exclusively():
            for level in transaction.levels:
                if level.first_write is first_write:
                    level.first_write = None
            index = [savepoint.entry for savepoint in self._savepoints].index(first_write)
            savepoint = self._savepoints[index]
            undone = self._log[savepoint.log_position :]
            del self._log[savepoint.log_position :]
            query(f"ROLLBACK TO SAVEPOINT sprag_driver_{index}")
            self._release_savepoints(index)
            self._overrides = savepoint.overrides
            for entry in undone:
                if entry.owner is not transaction and _summarize(self._send(entry)) != _summarize(entry.outcome):
                    self._fail_overlap(
                        f"a rollback changed the result of another connection's {entry.statement.command.upper()}, "
                        "which ran while the transaction was open"
                    )

    def release(self, transaction: Transaction, depth: int) -> None:
        """Closes a level and keeps its writes. Depth 0 ends the transaction."""
        with self._exclusively():
            del transaction.levels[depth:]
            if depth == 0:
                self._open.remove(transaction)
                for waiter in self._waiters:
                    if not waiter.done():
                        waiter.set_result(True)
                self._waiters.clear()
            count = len(self._savepoints)
            while count and not self._savepoints[count - 1].entry.needs_savepoint:
                count -= 1
            if count < len(self._savepoints) and not self._failure:
                self._release_savepoints(count)

    async def take_turn(self) -> None:
        """Waits for the transactions of other tasks, unless they may be waiting for this task."""
        task = _current_task()
        loop: Any = asyncio.get_running_loop()
        while others := [it for it in self._open if it.is_busy and it not in _entered.get()]:
            if not any(it.is_busy and it.task is task for it in self._open):
                waiter = loop.create_stall_waiter()
                self._waiters.append(waiter)
                if await waiter:
                    continue
            _enter(others)

    def finish(self, has_failed: bool) -> None:
        """Ends the open transactions. After a failure, the host rolls everything back."""
        try:
            while self._open and not has_failed:
                transaction = self._open[-1]
                if transaction.levels[0].first_write:
                    log.warn("a transaction was still open when the run or step ended, and was rolled back; commit it")
                self.roll_back(transaction, 0)
                self.release(transaction, 0)
        finally:
            for transaction in self._open:
                transaction.levels.clear()
        if self._failure:
            raise self._failure

    @contextmanager
    def _exclusively(self) -> Iterator[None]:
        """Pauses the collector, whose finalizers roll connections back. An error leaves the savepoints unknown."""
        was_enabled = gc.isenabled()
        gc.disable()
        try:
            yield
        except Err as error:
            self._failure = SqlFailed(error.value.error)
            raise self._failure from error
        except BaseException as error:
            self._failure = error
            raise
        finally:
            if was_enabled:
                gc.enable()

    def _send(self, entry: Entry) -> Any:
        if entry.needs_savepoint:
            query(f"SAVEPOINT sprag_driver_{len(self._savepoints)}")
            self._savepoints.append(_Savepoint(entry, len(self._log), dict(self._overrides)))
        if any(savepoint.entry.owner is not entry.owner for savepoint in self._savepoints):
            self._log.append(entry)
        try:
            self._apply_settings(entry.settings)
            originals = {name: self._read_original(name) for name in entry.changed_settings}
            result = entry.send()
        except Err as error:
            return error
        for name, original in originals.items():
            self._overrides[name] = (original, _read_setting(name))
        return result

    def _release_savepoints(self, index: int) -> None:
        query(f"RELEASE SAVEPOINT sprag_driver_{index}")
        del self._savepoints[index:]
        if index == 0:
            self._log.clear()

    def _apply_settings(self, settings: dict[str, str]) -> None:
        """SET LOCAL lasts until the run ends, so each statement first gets the settings of its own transaction."""
        for name in [name for name in self._overrides if name not in settings]:
            query("SELECT set_config($1, $2, true)", name, self._overrides[name][0])
            del self._overrides[name]
        for name, value in settings.items():
            if name not in self._overrides or self._overrides[name][1] != value:
                original = self._read_original(name)
                query("SELECT set_config($1, $2, true)", name, value)
                self._overrides[name] = (original, value)

    def _read_original(self, name: str) -> str:
        return self._overrides[name][0] if name in self._overrides else _read_setting(name)

    @contextmanager
    def _checking_locks(self, entry: Entry) -> Iterator[None]:
        """The connections share their locks, so a statement that would have waited for one could lose an update."""
        statement = entry.statement
        if entry.owner and entry.owner.is_overtaken and statement.may_write:
            self._fail_overlap("a transaction wrote after another task had changed a table in which it holds locks")
        watched = []
        for other in self._open:
            # A task that waited for its own lock would never continue, so working code locks other rows. A thread
            # pool's function is no task, but has its own context.
            is_same_task = other.task is _current_task() and other in _entered.get()
            if other is entry.owner or (is_same_task and not statement.probes_locks):
                continue
            held = other.locks | other.updated_tables
            if shared := held & statement.locks:
                self._fail_overlap(f"two open transactions use locks on {min(shared)}, and cannot wait for each other")
            if held & statement.updated_tables:
                other.is_overtaken = True
            elif held and statement.may_write:
                watched.append((other, held, _count_changes(held)))
        yield
        # Triggers, views and cascades change tables that the statement does not name.
        for other, held, before in watched:
            if before is None or _count_changes(held) != before:
                other.is_overtaken = True

    def _fail_overlap(self, problem: str) -> NoReturn:
        advice = "A run's connections share one transaction; end the first transaction before using another connection"
        self._failure = failed("sql-overlap", f"{problem}. {advice}")
        raise self._failure


def current() -> Coordinator:
    scope = traffic.current()
    if scope is None:
        raise RuntimeError("the database was used outside a handler; run this code through TestHost.deliver()")
    if scope.transactions is None:
        scope.transactions = Coordinator()
    return scope.transactions


async def take_turn() -> None:
    scope = traffic.current()
    if scope and scope.transactions:
        await scope.transactions.take_turn()


def _enter(transactions: list[Transaction]) -> None:
    _entered.set((*(it for it in _entered.get() if it.levels and it not in transactions), *transactions))


def _read_setting(name: str) -> str:
    return query("SELECT current_setting($1, true)", name).rows[0][0] or ""


def _count_changes(tables: set[str]) -> int | None:
    """The rows that the run has updated or deleted. None on the embedded engine, which does not count them."""
    try:
        counts = query("SELECT relname, n_tup_upd + n_tup_del FROM pg_stat_xact_user_tables").rows
    except Err:
        return None
    return sum(int(count) for name, count in counts if name in tables)


def _summarize(outcome: Any) -> object:
    """Ignores the order of rows, which a rollback can change, and an error's details, which can hold generated keys."""
    if isinstance(outcome, Err):
        return getattr(outcome.value, "error", outcome.value)
    if isinstance(outcome, int):
        return outcome
    return sorted(map(repr, outcome.rows)), getattr(outcome, "affected", None)
