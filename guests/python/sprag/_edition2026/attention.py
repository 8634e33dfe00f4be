"""Finds out which operations a workflow's function awaits.

asyncio records a dependency only as a done callback. This module follows the callbacks from each operation, through
tasks and joins, towards the function's own task. The graph is updated incrementally, because a join can have a thousand
operations and is reported again after each outcome.
"""

import asyncio
from collections.abc import Iterable
from enum import IntEnum
from functools import partial
from typing import Any

from wit_world.imports import workflow as host

from .step_code import closure_values


class Level(IntEnum):
    """A future has the highest level among its waiters."""

    #: Its race or join has ended without it.
    LOST = 0
    #: Nothing has waited for it yet.
    UNCLAIMED = 1
    BACKGROUND = 2
    AWAITED = 3


class _Node:
    """A future, a task group or a queue. Dicts of nodes are keyed by the subject's `id`."""

    def __init__(self, subject: Any, operation_id: int | None = None) -> None:
        self.subject = subject
        self.operation_id = operation_id
        self.level = Level.UNCLAIMED
        self.reported = host.Attention.AWAITED
        self.waiters: dict[int, _Node] = {}
        self.sources: dict[int, _Node] = {}


class AttentionGraph:
    """The open operations, and everything that waits for them."""

    def __init__(self) -> None:
        self.main: asyncio.Future[Any] | None = None
        self._nodes: dict[int, _Node] = {}
        self._operations: dict[int, _Node] = {}
        #: The nodes that can change without a call to `invalidate`.
        self._joins: dict[int, _Node] = {}
        self._stale: dict[int, _Node] = {}
        self._unreported: dict[int, _Node] = {}
        self._was_stalled = False

    def add(self, operation: object, operation_id: int) -> None:
        node = _Node(operation, operation_id)
        for nodes in (self._nodes, self._operations, self._stale):
            nodes[id(operation)] = node

    def remove(self, subject: object) -> None:
        node = self._nodes.pop(id(subject))
        for nodes in (self._operations, self._joins, self._stale, self._unreported):
            nodes.pop(id(subject), None)
        self._link(node, {})

    def invalidate(self, future: object) -> None:
        """Call this when a future's callbacks change."""
        if node := self._nodes.get(id(future)):
            self._stale[id(future)] = node

    def update(self) -> None:
        """Call this when the loop is idle, before reading levels or notes."""
        for key, node in self._joins.items():
            if not hasattr(node.subject, "_has_lost") or node.subject.done():
                self._stale[key] = node
        while self._stale:
            self._refresh(self._stale.popitem()[1])

    def level(self, operation: object) -> Level:
        return self._operations[id(operation)].level

    def has_lost_race(self, operation: object) -> bool:
        """False for an operation that is left over because its `gather` has failed."""
        if self.level(operation) != Level.LOST:
            return False
        gather = vars(asyncio.tasks)["_GatheringFuture"]
        return not any(isinstance(it, gather) and it.done() for it in dependents([operation]))

    def paths_to_main(self, operation: object) -> list[list[Any]]:
        """The chains of waiters from an awaited operation to the function's task."""
        paths = [[self._operations[id(operation)]]]
        for path in paths:
            paths += [[*path, it] for it in path[-1].waiters.values() if it.level == Level.AWAITED and it not in path]
        return [[node.subject for node in path] for path in paths if path[-1].subject is self.main]

    def is_stalled(self) -> bool:
        """Whether the function waits for something, such as a queue, while no running code waits for an operation."""
        return all(node.level < Level.BACKGROUND for node in self._operations.values())

    def take_notes(self) -> list[host.Note]:
        """The changes since the last call."""
        is_stalled = self.is_stalled()
        nodes = self._unreported if is_stalled == self._was_stalled else self._operations
        self._was_stalled = is_stalled
        self._unreported = {}
        notes = []
        for node in nodes.values():
            attention = host.Attention.IDLE
            if node.level == Level.AWAITED:
                attention = host.Attention.AWAITED
            # Only a task that has lost a race can still wake a stalled function.
            elif node.level == Level.BACKGROUND or (is_stalled and node.subject._callbacks):
                attention = host.Attention.BACKGROUND
            if attention != node.reported:
                node.reported = attention
                notes.append(host.Note_Attention((node.operation_id, attention)))
        return notes

    def _refresh(self, node: _Node) -> None:
        waiters = [] if node.subject is self.main else _waiters(node.subject)
        self._link(node, {id(waiter): self._find_or_add(waiter) for waiter in waiters})
        level = self._compute_level(node)
        if level != node.level:
            node.level = level
            self._stale.update(node.sources)
        if node.operation_id is not None:
            self._unreported[id(node.subject)] = node

    def _find_or_add(self, subject: object) -> _Node:
        key = id(subject)
        if key not in self._nodes:
            node = _Node(subject)
            self._nodes[key] = node
            self._stale[key] = node
            if not (isinstance(subject, asyncio.Task) and hasattr(subject, "_has_lost")):
                self._joins[key] = node
        return self._nodes[key]

    def _link(self, node: _Node, waiters: dict[int, _Node]) -> None:
        previous = node.waiters
        node.waiters = waiters
        for waiter in waiters.values():
            waiter.sources[id(node.subject)] = node
        for key, waiter in previous.items():
            if key not in waiters:
                del waiter.sources[id(node.subject)]
                if not waiter.sources:
                    self.remove(waiter.subject)

    def _compute_level(self, node: _Node) -> Level:
        subject = node.subject
        if subject is self.main:
            return Level.AWAITED
        levels = [waiter.level for waiter in node.waiters.values()]
        if isinstance(subject, asyncio.TaskGroup) and not vars(subject)["_exiting"]:
            # A group awaits its tasks only at the end of its block.
            return min([Level.UNCLAIMED, *levels])
        if not isinstance(subject, asyncio.Future) or asyncio.Future.done(subject):
            return max(levels, default=Level.LOST)
        level = max(levels, default=Level.UNCLAIMED)
        if level > Level.UNCLAIMED:
            return level
        if Level.LOST in levels or getattr(subject, "_has_lost", False):
            return Level.LOST
        return Level.BACKGROUND if _has_listener(subject) else Level.UNCLAIMED


def dependents(futures: Iterable[Any]) -> list[Any]:
    """These futures, and everything that waits for one of them, directly or not."""
    found = list(futures)
    seen = set(map(id, found))
    for subject in found:
        if isinstance(subject, asyncio.TaskGroup) and not vars(subject)["_exiting"]:
            continue
        for waiter in _waiters(subject):
            if id(waiter) not in seen:
                seen.add(id(waiter))
                found.append(waiter)
    return found


def enclosing_waits(future: asyncio.Future[Any]) -> list[asyncio.Future[Any]]:
    """The futures on which the calls of `asyncio.wait` that depend on this future are suspended."""
    waits = []
    for subject in dependents([future]):
        for callback in _callbacks(subject):
            if getattr(callback, "__qualname__", "") == "_wait.<locals>._on_completion":
                waits += _woken_by(callback, subject)
    return waits


def _callbacks(future: Any) -> list[Any]:
    return [callback for callback, _ in getattr(future, "_callbacks", None) or ()]


def _is_from_asyncio(callback: object) -> bool:
    return (getattr(callback, "__module__", None) or "").startswith("asyncio.")


def _has_listener(future: Any) -> bool:
    """Whether the author's code reacts to this future without awaiting it."""
    if isinstance(future, asyncio.Task) or getattr(future, "_is_polled", False):
        return True
    return not all(map(_is_from_asyncio, _callbacks(future)))


def _waiters(subject: Any) -> list[Any]:
    if isinstance(subject, asyncio.TaskGroup):
        parent = vars(subject)["_parent_task"]
        return [parent] if parent else []
    if isinstance(subject, asyncio.Queue):
        return list(vars(subject)["_getters"])
    return [waiter for callback in _callbacks(subject) for waiter in _woken_by(callback, subject)]


def _woken_by(callback: Any, future: object) -> list[Any]:
    owner = getattr(callback, "__self__", None)
    if isinstance(owner, asyncio.TaskGroup) or getattr(owner, "_fut_waiter", None) is future:
        return [owner]
    # `gather`, `wait`, `shield` and hand-written joins complete a future that their callback refers to.
    values = [owner, *(callback.args if isinstance(callback, partial) else closure_values(callback))]
    woken = [value for value in values if _is_join(value) and value is not future]
    if _is_from_asyncio(callback):
        # `as_completed` fills a queue, which belongs to its iterator since Python 3.13.
        woken += [value for value in (*values, getattr(owner, "_done", None)) if isinstance(value, asyncio.Queue)]
    return woken


def _is_join(value: object) -> bool:
    """A callback cannot complete a task or an operation."""
    is_operation = isinstance(value, asyncio.Future) and hasattr(value, "_is_polled")
    return isinstance(value, asyncio.Future) and not isinstance(value, asyncio.Task) and not is_operation
