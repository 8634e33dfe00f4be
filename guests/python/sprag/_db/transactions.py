"""Gives each run or step the coordinator of its edition."""

from wit_world.imports import context

from .. import _editions
from .._net import traffic
from .coordinator import Coordinator
from .exclusive import ExclusiveCoordinator

_editions.preload_2026("db.interleaving")


def current() -> Coordinator:
    scope = traffic.current()
    if scope is None:
        raise RuntimeError("the database was used outside a handler; run this code through TestHost.deliver()")
    if scope.transactions is None:
        if context.edition() >= 2027:
            scope.transactions = ExclusiveCoordinator()
        else:
            scope.transactions = _editions.load_2026("db.interleaving").InterleavingCoordinator()
    return scope.transactions


def find() -> Coordinator | None:
    """The current coordinator, if the run has used one."""
    scope = traffic.current()
    return scope.transactions if scope else None
