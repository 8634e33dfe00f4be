"""Ties a run's effects to its transactions. Effects are messages, timers and writes to state.

The host can only drop all effects after a mark. A scope therefore sets its mark just before the first effect that
belongs to it, and earlier effects of other tasks survive its rollback.
"""

import asyncio
from collections.abc import Callable
from contextvars import ContextVar
from typing import Any, Protocol

from wit_world.imports import outgoing

from .. import log

#: The scopes that the current task has opened, or in which it was created.
_entered: ContextVar[frozenset["EffectScope"]] = ContextVar("effect scopes", default=frozenset())
_CONCURRENT_TASK = (
    "a rollback would also drop the messages or state writes of a concurrent task. Open each task's "
    "transaction with begin(), and publish inside it or after all transactions have ended"
)
_SHARED_EFFECTS = (
    "a message or state write was made while two transactions were open, and one committed while the other rolled "
    "back. Commit, roll back or close the first session or connection before the second one begins"
)


class _Run(Protocol):
    #: The open scopes, oldest first.
    scopes: list["EffectScope"]
    effect_count: int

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
        #: The numbers of its first and last effect in the run. They apply only while it has a mark.
        self._first_effect = 0
        self._last_effect = 0
        #: Why a rollback or a commit must fail the run, because the other's messages would be lost, or its own are.
        self._rollback_problem: str | None = None
        self._commit_problem: str | None = None
        run.scopes.append(self)
        _entered.set(frozenset(scope for scope in _entered.get() if scope.is_open) | {self})

    @property
    def is_foreign(self) -> bool:
        """Whether it belongs to another task, which runs concurrently."""
        return self not in _entered.get() and self._task is not None and not self._task.done()

    def prepare_for_effect(self) -> None:
        if self.is_foreign:
            if self._mark is not None:
                self._rollback_problem = _CONCURRENT_TASK
            return
        if self._mark is None and (not self.has_only_reloaded or self._has_changes()):
            self._mark = outgoing.mark()
            self._first_effect = self._run.effect_count
        self._last_effect = self._run.effect_count

    def protect_effects(self) -> None:
        """Its transaction has committed writes, so no other's rollback may silently drop its effects."""
        self._report(self._commit_problem)
        for other in self._run.scopes:
            if other._would_drop_effects_of(self):
                other._rollback_problem = other._rollback_problem or _SHARED_EFFECTS

    def roll_back(self) -> None:
        """Drops its effects, and stays open."""
        if self._mark is None:
            return
        self._report(self._rollback_problem)
        for later in self._run.scopes[self._run.scopes.index(self) + 1 :]:
            if self._would_drop_effects_of(later):
                later._commit_problem = _SHARED_EFFECTS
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

    def is_from(self, run: _Run | None) -> bool:
        return self._run is run

    def _would_drop_effects_of(self, other: "EffectScope") -> bool:
        return None not in (self._mark, other._mark) and other._last_effect >= self._first_effect

    def _report(self, problem: str | None) -> None:
        if problem:
            self._run.record_overlap(problem)

    def _has_changes(self) -> bool:
        return any(check() for check in self.change_checks)

    def _release_mark(self) -> None:
        if self._mark is not None:
            outgoing.release(self._mark)
        self._mark = None
        self._rollback_problem = None
