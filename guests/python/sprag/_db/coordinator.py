"""Runs the transactions of a run's connections one at a time, as savepoints that the host manages.

It also checks their addresses, applies their settings and checks their deferred constraints.
"""

import gc
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from componentize_py_types import Err
from wit_world.imports import sql

from .. import _refusals, failed, log
from ..sql import SqlFailed
from .address import Address
from .effect_scopes import EffectScope
from .server import Server, query
from .statements import Effects, Statement, split
from .waiting import WaitQueue

#: The built-in settings that a function can change for its connection. The host refuses to set most others.
_RESTORED = "search_path timezone datestyle intervalstyle statement_timeout lock_timeout application_name".split()
#: Bounds the texts and parameters that a transaction keeps in case its effects are needed.
_MAX_UNEXAMINED = 8
_CHECK_CONSTRAINTS = split("SET CONSTRAINTS ALL IMMEDIATE")[0]


@dataclass(frozen=True)
class Settings:
    current: dict[str, str] = field(default_factory=dict)
    #: The connection's settings after a commit.
    lasting: dict[str, str] = field(default_factory=dict)

    def update(self, names: dict[str, bool], values: dict[str, str]) -> "Settings":
        """`names` has the form of `Statement.settings`."""
        lasting = {name: values[name] for name, is_lasting in names.items() if is_lasting}
        return Settings(self.current | {name: values[name] for name in names}, self.lasting | lasting)


@dataclass(eq=False)
class Level:
    """The start of a transaction, or one of its savepoints."""

    name: str | None
    settings: Settings
    #: A savepoint's effects. Those of the whole transaction belong to its connection.
    scope: EffectScope | None = None
    #: Those of the statements since its start. Collected only for the savepoint of a session.
    effects: Effects | None = None


class Transaction:
    def __init__(self, settings: dict[str, str]) -> None:
        self.settings = Settings(settings, settings)
        #: Empty once the transaction has ended, and for a read in autocommit mode.
        self.levels: list[Level] = []
        self.has_failed = False
        self.is_read_only = False
        self._effects = Effects()
        self._unexamined: list[Statement] = []

    @property
    def effects(self) -> Effects:
        """Those of its successful statements."""
        self._examine()
        return self._effects

    def record(self, statement: Statement) -> None:
        self._unexamined.append(statement)
        if len(self._unexamined) == _MAX_UNEXAMINED:
            self._examine()

    def _examine(self) -> None:
        for statement in self._unexamined:
            self._effects.add(statement.effects)
        self._unexamined.clear()


class Coordinator:
    """The transactions of one run or step."""

    def __init__(self) -> None:
        self.scopes: list[EffectScope] = []
        self.effect_count = 0
        #: The first connection replaces it.
        self.server = Server()
        #: The open transaction.
        self.holder: Transaction | None = None
        self._holder_place: str | None = None
        #: For each of the holder's levels that has had a statement, the settings that a rollback to it restores.
        self._savepoints: list[dict[str, str]] = []
        self._queue = WaitQueue()
        #: The server's own settings, by the addresses that the host has accepted.
        self._connected: dict[Address, dict[str, str]] = {}
        #: Owns the statements of `sprag.sql`. Its settings apply to all connections.
        self._sdk = Transaction({})
        #: The known settings on the server, and the transaction whose functions may have made others.
        self._applied: dict[str, str] = {}
        self._unsaved: Transaction | None = None
        self._last_owner: Transaction | None = None
        self._failure: BaseException | None = None

    async def wait_for_turn(self) -> None:
        """Waits for the transactions of other tasks. The caller's connection must have no open transaction."""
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
        """Returns the host's result, or raises its error. A connection's `send` has the options of `server.send`."""
        self._check_turn(owner)
        with self._exclusively():
            if owner is not self._last_owner:
                self.save_function_settings()
            self._last_owner = owner
            outcome = _attempt(partial(self._apply_settings, self._sdk.settings.current | owner.settings.current))
            outcome = outcome or _attempt(partial(self._send_in, owner, send) if owner.levels else send)
            if not isinstance(outcome, Err):
                self._read_settings(statement.settings)
        return self._record_outcome(owner, statement, outcome)

    def commit(self, transaction: Transaction) -> None:
        """Ends a transaction. If a deferred constraint fails, this raises the host's error and leaves it open."""
        if self._savepoints and self.server.needs_work_at_commit and transaction.effects.may_write:
            self._complete_writes(transaction)
        self.release(transaction, 0)

    def roll_back(self, transaction: Transaction, depth: int) -> None:
        """Returns to the start of a level, which stays open."""
        del transaction.levels[depth + 1 :]
        transaction.settings = transaction.levels[depth].settings
        if depth < len(self._savepoints) and not self._failure:
            with self._exclusively():
                sql.roll_back_to(depth)
            del self._savepoints[depth + 1 :]
            self._applied = self._savepoints[depth]
            self._unsaved = None

    def release(self, transaction: Transaction, depth: int) -> None:
        """Closes a level and keeps its writes. Depth 0 ends the transaction."""
        del transaction.levels[depth:]
        del self._savepoints[depth:]
        if depth == 0:
            self.holder = None
            self.wake_next()

    def connect(self, address: Address) -> dict[str, str]:
        """Returns the server's own settings by lower-case name, or raises the host's error."""
        if address not in self._connected:
            server = address.connect()
            if server.catalog and not self._connected:
                self.server = Server(has_catalogs=True, **vars(server.catalog))
            self._connected[address] = {name.lower(): value for name, value in server.settings}
        return self._connected[address]

    def prepare_for_effect(self) -> None:
        """Called before each message, change of a timer and write to state."""
        self.effect_count += 1
        for scope in list(self.scopes):
            scope.prepare_for_effect()

    def record_overlap(self, problem: str) -> BaseException:
        """Returns the error that fails the run, even if it is caught."""
        self._failure = self._failure or failed("sql-overlap", problem)
        return self._failure

    def has_changes(self, transaction: Transaction, effects: Effects | None = None) -> bool:
        """Whether it has failed, or has sent a statement that writes, directly or through a database function.

        `effects` are those of the statements that count, if not all do."""
        effects = effects or transaction.effects
        if transaction.has_failed or effects.written or self._failure:
            return True
        with self._exclusively():
            return bool(effects.calls and self.server.expand(effects).written)

    def execute_for_sdk(self, text: str, parameters: Sequence[str | None], send: Callable[[], Any]) -> Any:
        """Executes a statement of `sprag.sql`, which belongs to no connection."""
        statements = split(text, parameters)
        if not statements:
            return send()
        result = self.execute(self._sdk, statements[0], send)
        if statements[0].command in ("rollback", "reset"):
            self._sdk.settings = Settings(self._read_settings(self._sdk.settings.current))
        return result

    def save_function_settings(self) -> None:
        """Adds the settings that database functions have made to those of their transaction."""
        owner = self._unsaved
        self._unsaved = None
        with self._exclusively():
            if owner and self.server.functions_change_settings:
                effects = self.server.expand(owner.effects)
                # A function can also compute the name.
                if effects.calls and not effects.names.isdisjoint(("set_config", "execute")):
                    effects.settings = dict.fromkeys(self.server.setting_names, False) | effects.settings
                names = {name: lasts for name, lasts in effects.settings.items() if "." in name or name in _RESTORED}
                owner.settings = owner.settings.update(names, self._read_settings(names))

    def finish(self, has_failed: bool) -> None:
        """Ends the open transactions. After a failure, the host rolls everything back."""
        try:
            if not has_failed:
                self._close_transactions()
        finally:
            while self.scopes:
                self.scopes[-1].abandon()
            if self.holder:
                self.holder.levels.clear()
        if self._failure:
            raise self._failure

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
        while self.scopes:
            self.scopes[-1].close()
        if transaction := self.holder:
            if transaction.effects.may_write:
                log.warn("a transaction was still open when the run or step ended, and was rolled back; commit it")
            self.roll_back(transaction, 0)
            self.release(transaction, 0)

    def _record_outcome(self, owner: Transaction, statement: Statement, outcome: Any) -> Any:
        if isinstance(outcome, Err):
            raise outcome
        owner.settings = owner.settings.update(statement.settings, self._applied)
        owner.record(statement)
        for level in owner.levels:
            if level.effects:
                level.effects.add(statement.effects)
        # The SDK's statements can precede the first connection.
        if (owner is self._sdk or self.server.functions_change_settings) and statement.effects.may_write:
            self._unsaved = owner
        return outcome

    def _complete_writes(self, transaction: Transaction) -> None:
        """Checks deferred constraints and resets local settings, as a commit would. Both cover the whole run."""
        if self.server.has_deferrable_constraints:
            self.execute(transaction, _CHECK_CONSTRAINTS, partial(query, _CHECK_CONSTRAINTS.text))
        self.save_function_settings()
        self._restore_defaults()

    @contextmanager
    def _exclusively(self) -> Iterator[None]:
        """Pauses the collector, whose finalizers roll connections back. Even a caught error fails the run."""
        if self._failure:
            raise self._failure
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

    def _restore_defaults(self) -> None:
        with self._exclusively():
            if self.server.has_deferrable_constraints:
                query("SET CONSTRAINTS ALL DEFERRED")
            if self.server.immediate_constraints:
                query(f"SET CONSTRAINTS {self.server.immediate_constraints} IMMEDIATE")
            if self.server.functions_change_settings:
                query("RESET ALL")
                self._applied = {}

    def _apply_settings(self, settings: dict[str, str]) -> None:
        if self._applied.keys() - settings.keys():
            query("RESET ALL")
            self._applied = {}
        for name, value in settings.items():
            if self._applied.get(name) != value:
                query("SELECT set_config($1, $2, true)", name, value)
                self._applied = self._applied | {name: value}

    def _read_settings(self, names: Iterable[str]) -> dict[str, str]:
        found = {name: query("SELECT current_setting($1, true)", name).rows[0][0] or "" for name in names}
        self._applied = self._applied | found
        return found


def _attempt(send: Callable[[], Any]) -> Any:
    try:
        return send()
    except Err as error:
        return error
