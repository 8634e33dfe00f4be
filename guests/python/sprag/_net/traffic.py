"""The connections of one run."""

from collections.abc import Iterator
from contextlib import contextmanager
from threading import get_ident
from typing import TYPE_CHECKING, Any

from .. import _trial

if TYPE_CHECKING:
    from .connection import Connection

# By thread, because a unit test's other threads, such as a mock server, keep their real sockets.
_running: dict[int, "Traffic | None"] = {}


def current() -> "Traffic | None":
    return _running.get(get_ident())


def announce_effect() -> None:
    """Precedes each message, change of a timer and write to state, which a transaction's rollback can drop."""
    _trial.check("publish a message, change a timer or write state")
    if (traffic := current()) and traffic.transactions:
        traffic.transactions.prepare_for_effect()


@contextmanager
def suspend() -> Iterator[None]:
    """Gives code that a run calls, such as a test's stub, its real sockets."""
    traffic, _running[get_ident()] = current(), None
    try:
        yield
    finally:
        _running[get_ident()] = traffic


class Traffic:
    """The scope of a run. Leaving it closes the connections, and turns an uncaught HTTP error into a `Failure`."""

    #: The `Coordinator` of the database drivers, once the run has used one.
    transactions: Any = None

    def __init__(self, *, is_workflow: bool = False) -> None:
        #: Whether the scope is a workflow's function, which sends no requests.
        self._is_workflow = is_workflow
        self.connections: list[Connection] = []

    def __enter__(self) -> None:
        self._outer, _running[get_ident()] = current(), self

    def __exit__(self, _type: object, error: BaseException | None, _traceback: object) -> None:
        try:
            if self.connections or error:
                # Imported late because it needs the SDK's main module, which imports this one.
                from .outcome import conclude

                conclude(self.connections, error, self._is_workflow)
        finally:
            _running[get_ident()] = self._outer
            if self.transactions:
                self.transactions.finish(has_failed=error is not None)
