"""The transactions of edition 2027: one at a time, as savepoints that the host manages."""

import gc
from collections.abc import Callable
from functools import partial
from typing import Any

from componentize_py_types import Err
from wit_world.imports import sql

from .. import _refusals, failed
from .coordinator import Coordinator, Level, Transaction, attempt
from .statements import Effects, Statement
from .waiting import WaitQueue


class ExclusiveCoordinator(Coordinator):
    def __init__(self) -> None:
        super().__init__()
        self.holder: Transaction | None = None
        self._holder_place: str | None = None
        #: For each of the holder's levels that has had a statement, the settings that a rollback to it restores.
        self._savepoints: list[dict[str, str]] = []
        self._queue = WaitQueue()

    async def wait_for_turn(self) -> None:
        """For a task whose connection has no open transaction."""
        own = [scope for scope in self.scopes if not scope.is_foreign]
        await self._queue.wait(
            lambda: self.holder is not None or any(scope.holds_turn and scope not in own for scope in self.scopes)
        )

    def wake_next(self) -> None:
        if self.holder is None:
            self._queue.wake_next()

    def begin(self, settings: dict[str, str]) -> Transaction:
        transaction = Transaction(settings)
        self._check_turn(transaction)
        transaction.levels.append(Level(None, transaction.settings))
        self.holder = transaction
        self._holder_place = _refusals.find_place()
        return transaction

    def execute(self, owner: Transaction, statement: Statement, send: Callable[..., Any]) -> Any:
        self._check_turn(owner)
        with self._exclusively():
            self._switch_to(owner)
            self._last_owner = owner
            outcome = attempt(partial(self._apply_settings, self._sdk.settings.current | owner.settings.current))
            outcome = outcome or attempt(partial(self._send_in, owner, send) if owner.levels else send)
            if not isinstance(outcome, Err):
                self._read_settings(statement.settings)
        return self._record_outcome(owner, statement, outcome)

    def commit(self, transaction: Transaction) -> None:
        if self._savepoints and self.server.needs_work_at_commit and transaction.effects.may_write:
            self._complete_writes(transaction)
        self.release(transaction, 0)

    def roll_back(self, transaction: Transaction, depth: int) -> None:
        del transaction.levels[depth + 1 :]
        transaction.settings = transaction.levels[depth].settings
        if depth < len(self._savepoints) and not self._failure:
            with self._exclusively():
                sql.roll_back_to(depth)
            del self._savepoints[depth + 1 :]
            self._applied = self._savepoints[depth]
            self._unsaved = None

    def release(self, transaction: Transaction, depth: int) -> None:
        del transaction.levels[depth:]
        del self._savepoints[depth:]
        if depth == 0:
            self.holder = None
            self.wake_next()

    def _send_in(self, transaction: Transaction, send: Callable[..., Any]) -> Any:
        kept = len(self._savepoints)
        depth = len(transaction.levels)
        self._savepoints += [self._applied] * (depth - kept)
        return send(levels=(kept, depth))

    def _close_transactions(self) -> None:
        if self.holder and not self._failure and self.has_changes(self.holder):
            raise failed(
                "sql-aborted",
                f"the transaction that began at {self._holder_place or 'an unknown place'} was still open at the end "
                "of the run or step; commit it or roll it back, and check for a missing await",
            )
        super()._close_transactions()

    def _list_open_transactions(self) -> list[Transaction]:
        return [self.holder] if self.holder else []

    def _expand(self, transaction: Transaction) -> Effects:
        return self.server.expand(transaction.effects)

    def _switch_to(self, owner: Transaction) -> None:
        if owner is not self._last_owner:
            self.save_function_settings()

    def _check_turn(self, owner: Transaction) -> None:
        if self.holder not in (None, owner):
            # A session that the program has dropped rolls back when it is collected.
            gc.collect()
        if self.holder not in (None, owner):
            raise self.record_overlap(
                f"{'sprag.sql' if owner is self._sdk else 'a second connection'} was used at "
                f"{_refusals.find_place() or 'an unknown place'}, while the transaction that began at "
                f"{self._holder_place or 'an unknown place'} was open. A run has one transaction at a time, and this "
                "statement could not wait for its end: it is synchronous, or the transaction cannot end before the "
                "run's time limit. Use the same session or connection, or commit or close the first one earlier"
            )
