"""Gives each run or step its coordinator."""

from .._net import traffic
from .coordinator import Coordinator


def current() -> Coordinator:
    scope = traffic.current()
    if scope is None:
        raise RuntimeError("the database was used outside a handler; run this code through TestHost.deliver()")
    if scope.transactions is None:
        scope.transactions = Coordinator()
    return scope.transactions


def find() -> Coordinator | None:
    """The current coordinator, if the run has used one."""
    scope = traffic.current()
    return scope.transactions if scope else None
