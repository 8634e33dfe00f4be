"""Gives each run or step the coordinator of its edition."""

from wit_world.imports import context

from .._net import traffic
from .coordinator import Coordinator
from .edition2026.interleaving import InterleavingCoordinator
from .exclusive import ExclusiveCoordinator


def current() -> Coordinator:
    scope = traffic.current()
    if scope is None:
        raise RuntimeError("the database was used outside a handler; run this code through TestHost.deliver()")
    if scope.transactions is None:
        scope.transactions = ExclusiveCoordinator() if context.edition() >= 2027 else InterleavingCoordinator()
    return scope.transactions


def find() -> Coordinator | None:
    """The current coordinator, if the run has used one."""
    scope = traffic.current()
    return scope.transactions if scope else None
