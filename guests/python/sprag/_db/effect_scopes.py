"""Ties a run's effects to its transactions. Effects are messages, timers and writes to state.

The host can only drop all effects after a mark. A scope therefore sets its mark just before the first effect that
belongs to it, and earlier effects of other tasks survive its rollback.
"""

import asyncio
from collections.abc import Callable
from contextvars import ContextVar
from typing import Any, Protocol

from wit_world.imports import context, outgoing

from .. import log

#: The scopes that the current task has opened, or in which it was created.
_entered: ContextVar[frozenset["EffectScope"]] = ContextVar("effect scopes", default=frozenset())


class _Run(Protocol):
    #: The open scopes, oldest first.
    scopes: list["EffectScope"]

    def record_overlap(self, problem: str) -> BaseException: ...

    def wake_next(self) -> None: ...


def _current_task() -> asyncio.Task[Any] | None:
    return asyncio.current_task() if asyncio._get_running_loop() else None


class EffectScope:
    """A transaction or savepoint. An ORM opens it before it sends BEGIN or SAVEPOINT. Only its first end counts."""

    def __init__(self, run: _Run, *, holds_turn: bool = True) -> None:
        self.is_open = True
        #: Whether other tasks wait for it, although it may not have sent a statement yet.
        self.holds_turn = holds_turn
        #: While this is set, effects belong to it only if it has changes.
        self.has_only_reloaded = False
        #: Each returns whether a rollback would discard a change of rows.
        self.change_checks: list[Callable[[], bool]] = []
        self._run = run
        self._task = _current_task()
        self._mark: int | None = None
        self._has_foreign_effects = False
        run.scopes.append(self)
        _entered.set(frozenset(scope for scope in _entered.get() if scope.is_open) | {self})

    @property
    def is_foreign(self) -> bool:
        """Whether it belongs to another task, which runs concurrently."""
        return self not in _entered.get() and self._task is not None and not self._task.done()

    def prepare_for_effect(self) -> None:
        if self.is_foreign:
            self._has_foreign_effects |= self._mark is not None
        elif self._mark is None and (not self.has_only_reloaded or self._has_changes()):
            self._mark = outgoing.mark()

    def roll_back(self) -> None:
        """Drops its effects, and stays open."""
        if self._mark is None:
            return
        if self._has_foreign_effects and context.edition() >= 2027:
            self._run.record_overlap(
                "a rollback would also drop the messages or state writes of a concurrent task. Open each task's "
                "transaction with begin(), and publish inside it or after all transactions have ended"
            )
        outgoing.roll_back(self._mark)
        self._release_mark()

    def release(self) -> None:
        """Ends it, and keeps its effects."""
        if self.is_open:
            self._release_mark()
            self.abandon()
            self._run.wake_next()

    def close(self) -> None:
        """Ends it without a commit or an explicit rollback, which is how ORMs end a transaction that has only read."""
        if self._mark is not None and self._has_changes():
            log.warn("a transaction with changes and messages or state writes ended without a commit or a rollback")
            self.roll_back()
        self.release()

    def abandon(self) -> None:
        """Ends it without a call of the host."""
        self.is_open = False
        self._mark = None
        self.change_checks.clear()
        self._run.scopes.remove(self)

    def _has_changes(self) -> bool:
        return any(check() for check in self.change_checks)

    def _release_mark(self) -> None:
        if self._mark is not None:
            outgoing.release(self._mark)
        self._mark = None
        self._has_foreign_effects = False
