"""Makes sure that a workflow's function sees its cancellation, and can finish its compensation.

The host raises a cancellation once, at operations. asyncio can lose it on its way up: `wait` returns a failed future
without raising, a queue does not pass on its producer's error, and a task group cancels the tasks that compensate.
"""

import asyncio
from collections.abc import Iterable
from typing import Any

from ._workflow_attention import AttentionGraph, Level, dependents, enclosing_waits
from ._workflow_errors import Cancelled, leaves


class Cancellation:
    """Exists from the first `cancelled` outcome on. A *wait* here is an open sleep or receive."""

    def __init__(self, reason: str, graph: AttentionGraph, waits: Iterable[Any]) -> None:
        self._reason = reason
        self._graph = graph
        #: The futures that have got the cancellation, or are about to.
        self._affected = set(dependents(wait for wait in waits if graph.level(wait) >= Level.BACKGROUND))
        #: For each awaited operation that has got it, the futures between that operation and the function.
        self._paths: list[list[Any]] = []
        self._background_paths: list[list[Any]] = []
        self._is_observed = False

    def record_delivery(self, operation: Any) -> None:
        path = dependents([operation])
        self._affected.update(path)
        if self._graph.level(operation) == Level.AWAITED:
            self._paths.append(path)
        else:
            self._background_paths.append(path)

    def protects(self, task: object, group: Any) -> bool:
        """Whether a task group that aborts must leave this task to handle the cancellation itself."""
        errors = [leaf for error in group._errors or () for leaf in leaves(error)]
        return task in self._affected and bool(errors) and all(isinstance(error, Cancelled) for error in errors)

    def raise_if_unobserved(self, waits: Iterable[Any], tasks: Iterable[Any]) -> bool:
        """Raises it again if the function has begun another wait without seeing it. Returns whether it did."""
        self._is_observed = self._is_observed or any(map(_is_retrieved, self._paths))
        if self._is_observed:
            return False
        targets = []
        if self._graph.is_stalled():
            targets = self._blocked_futures(list(tasks))
        elif not self._paths and any(map(_is_retrieved, self._background_paths)):
            # A background task has caught it, and may have told the function in its own way.
            return False
        for wait in waits:
            if wait not in self._affected and self._graph.level(wait) == Level.AWAITED:
                targets += enclosing_waits(wait) or [wait]
        for future in targets:
            if not asyncio.Future.done(future):
                future.set_exception(Cancelled(self._reason))
        self._is_observed = bool(targets)
        return self._is_observed

    def _blocked_futures(self, tasks: list[Any]) -> list[Any]:
        """The futures of the queues, events and locks for which the function waits."""
        joining = {waiter for task in tasks for waiter in dependents([task])[1:]}
        return [task._fut_waiter for task in tasks if task not in joining and self._graph.main in dependents([task])]


def _is_retrieved(path: list[Any]) -> bool:
    # asyncio keeps this flag set until some code has read the future's exception.
    return not any(getattr(future, "_log_traceback", False) for future in path)
