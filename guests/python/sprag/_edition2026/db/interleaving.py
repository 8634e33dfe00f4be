"""Runs the transactions of all connections inside the run's one transaction.

A transaction gets a host savepoint before its first statement. Savepoints form one stack, so a rollback also undoes the
later statements of other connections. Those are kept in a log and executed again. If one then has another result, the
code has seen data that is no longer true, and the run fails.
"""

from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass
from functools import partial
from typing import Any

from componentize_py_types import Err
from wit_world.imports import sql

from ... import _refusals, log
from ..._db import coordinator
from ..._db.coordinator import Level, attempt
from ..._db.server import query
from ..._db.statements import Effects, Statement, split
from . import overlap
from .turns import Holder, Turns


class Transaction(coordinator.Transaction, Holder):
    def __init__(self, settings: dict[str, str]) -> None:
        super().__init__(settings)
        self.history = overlap.History()


@dataclass(eq=False)
class Entry:
    """A statement, with everything that is needed to execute it again."""

    statement: Statement
    send: Callable[..., Any]
    owner: Transaction
    settings: dict[str, str]
    #: The host's result or error.
    outcome: Any = None

    @property
    def needs_savepoint(self) -> bool:
        return any(level.start is self for level in self.owner.levels)


@dataclass
class _Savepoint:
    entry: Entry
    log_position: int
    applied: dict[str, str]


class InterleavingCoordinator(coordinator.Coordinator):
    transaction_type = Transaction
    _sdk: Transaction

    def __init__(self) -> None:
        super().__init__()
        self.turns = Turns(self._is_busy)
        self._savepoints: list[_Savepoint] = []
        self._log: list[Entry] = []
        self._has_warned = False

    async def wait_for_turn(self) -> None:
        await self.turns.take()

    def wake_next(self) -> None:
        """Tasks wait only for transactions that have sent a statement."""

    def begin(self, settings: dict[str, str]) -> Transaction:
        transaction = Transaction(settings)
        transaction.levels.append(Level(None, transaction.settings))
        self.turns.holders.append(transaction)
        return transaction

    def execute(self, owner: Transaction, statement: Statement, send: Callable[..., Any]) -> Any:
        is_alone = all(holder is owner for holder in self.turns.holders)
        if not (is_alone or self._has_warned):
            self._has_warned = True
            log.warn(
                f"a statement at {_refusals.find_place() or 'an unknown place'} ran while another connection had an "
                "open transaction. In edition 2027 it waits for that transaction's end, and fails the run if it cannot"
            )
        with self._exclusively():
            self._switch_to(owner)
            self._last_owner = owner
            if self._may_repeat(owner):
                self.save_function_settings()
            entry = Entry(statement, send, owner, self._sdk.settings.current | owner.settings.current)
            for level in owner.levels:
                level.start = level.start or entry
            checking = self._checking_overlap(entry)
            # Without another transaction's savepoint or a check, the next statement after an error is the rollback.
            is_undisturbed = is_alone and isinstance(checking, nullcontext) and not self._may_repeat(owner)
            with checking:
                entry.outcome = self._send(entry, in_transaction=is_undisturbed and bool(owner.levels))
        outcome = self._record_outcome(owner, statement, entry.outcome)
        owner.history.effects.add(statement.effects)
        owner.history.is_expanded = False
        self.turns.use(owner)
        return outcome

    def execute_for_sdk(self, text: str, parameters: Sequence[str | None], send: Callable[[], Any]) -> Any:
        commands = [statement.command for statement in split(text)[:1]]
        with self._exclusively():
            self._switch_to(self._sdk)
        if self._savepoints and commands in (["savepoint"], ["release"], ["rollback"]):
            reason = "sprag.sql cannot use savepoints while a connection has uncommitted writes; use the connection's"
            raise Err(sql.SqlError_Refused(reason))
        return super().execute_for_sdk(text, parameters, send)

    def commit(self, transaction: Transaction) -> None:
        if transaction.levels[0].start and transaction.history.effects.may_write:
            with self._exclusively():
                self._switch_to(transaction)
            # The check and the reset cover the whole run, so they are left to the last transaction that has written.
            if any(it.levels[0].start for it in self.turns.holders if it is not transaction):
                self.save_function_settings()
            else:
                self._complete_writes(transaction)
        self.release(transaction, 0)

    def roll_back(self, transaction: Transaction, depth: int) -> None:
        del transaction.levels[depth + 1 :]
        transaction.settings = transaction.levels[depth].settings
        if (start := transaction.levels[depth].start) and not self._failure:
            with self._exclusively():
                self._switch_to(transaction)
                self._undo(start)
        if depth == 0:
            transaction.history = overlap.History()

    def release(self, transaction: Transaction, depth: int) -> None:
        del transaction.levels[depth:]
        if not self._failure:
            with self._exclusively():
                self._release_unneeded_savepoints()
        if depth == 0:
            self.turns.end(transaction)

    def _list_open_transactions(self) -> list[Transaction]:
        return self.turns.holders

    def _expand(self, transaction: Transaction) -> Effects:
        history = transaction.history
        if not history.is_expanded:
            with self._exclusively():
                history.effects = self.server.expand(history.effects)
            history.is_expanded = True
        return history.effects

    def _is_busy(self, transaction: Transaction) -> bool:
        """Whether it may hold locks. After a failure, nothing needs to wait."""
        return not self._failure and (transaction.history.effects.may_lock or self._expand(transaction).may_lock)

    def _switch_to(self, owner: Transaction) -> None:
        previous: Any = self._last_owner
        if previous is None or previous is owner:
            return
        if previous.levels and not self._expand(previous).may_write:
            # Its rollback then need not repeat the statements of others.
            for level in previous.levels:
                level.start = None
            self._release_unneeded_savepoints()
        self.save_function_settings()

    def _checking_overlap(self, entry: Entry) -> AbstractContextManager[None]:
        own = entry.owner.history
        others = [it for it in self.turns.holders if it is not entry.owner and self._expand(it).may_lock]
        if not (others or own.overtakers or own.awaited_changes):
            return nullcontext()
        self._expand(entry.owner)
        awaiting = [it.history for it in others if it.awaits_caller]
        concurrent = [it.history for it in others if it.history not in awaiting]
        return overlap.checking(self.server, entry.statement, own, awaiting, concurrent)

    def _may_repeat(self, owner: Transaction) -> bool:
        """Whether another transaction's rollback would undo this one's next statement."""
        return any(savepoint.entry.owner is not owner for savepoint in self._savepoints)

    def _send(self, entry: Entry, *, in_transaction: bool = False) -> Any:
        failure = attempt(partial(self._apply_settings, entry.settings))
        if entry.needs_savepoint:
            query(f"SAVEPOINT sprag_driver_{len(self._savepoints)}")
            self._savepoints.append(_Savepoint(entry, len(self._log), self._applied))
        if self._may_repeat(entry.owner):
            self._log.append(entry)
        outcome = failure or attempt(partial(entry.send, in_transaction=True) if in_transaction else entry.send)
        if not isinstance(outcome, Err):
            self._read_settings(entry.statement.settings)
        return outcome

    def _undo(self, start: Entry) -> None:
        for level in start.owner.levels:
            if level.start is start:
                level.start = None
        index = [savepoint.entry for savepoint in self._savepoints].index(start)
        savepoint = self._savepoints[index]
        undone = self._log[savepoint.log_position :]
        del self._log[savepoint.log_position :]
        query(f"ROLLBACK TO SAVEPOINT sprag_driver_{index}")
        self._release_savepoints(index)
        self._applied = savepoint.applied
        self._unsaved = None
        for entry in undone:
            if entry.owner is not start.owner:
                if _summarize(self._send(entry)) != _summarize(entry.outcome):
                    command = entry.statement.command.upper()
                    overlap.fail(f"a rollback changed the result of another connection's {command}")
                self._read_settings(entry.owner.history.effects.settings)

    def _release_unneeded_savepoints(self) -> None:
        count = len(self._savepoints)
        while count and not self._savepoints[count - 1].entry.needs_savepoint:
            count -= 1
        if count < len(self._savepoints):
            self._release_savepoints(count)

    def _release_savepoints(self, index: int) -> None:
        query(f"RELEASE SAVEPOINT sprag_driver_{index}")
        del self._savepoints[index:]
        if index == 0:
            self._log.clear()


def _summarize(outcome: Any) -> object:
    """Ignores the order of rows, which a rollback can change, and an error's details, which can hold generated keys."""
    if isinstance(outcome, Err):
        return getattr(outcome.value, "error", outcome.value)
    if isinstance(outcome, int):
        return outcome
    return sorted(map(repr, outcome.rows)), getattr(outcome, "affected", None)
