"""The connections of one run."""

from collections.abc import Iterator
from contextlib import contextmanager
from threading import get_ident
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from .connection import Connection

# By thread, because a unit test's other threads, such as a mock server, keep their real sockets.
_running: dict[int, "Traffic | None"] = {}


def current() -> "Traffic | None":
    return _running.get(get_ident())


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

    def __init__(self, *, is_step: bool = False) -> None:
        self._is_step = is_step
        self.connections: list[Connection] = []

    def __enter__(self) -> None:
        self._outer, _running[get_ident()] = current(), self

    def __exit__(self, _type: object, error: BaseException | None, _traceback: object) -> None:
        try:
            if self.connections or error:
                # Imported late because it needs the SDK's main module, which imports this one.
                from .outcome import conclude

                conclude(self.connections, error, self._is_step)
        finally:
            _running[get_ident()] = self._outer
            if self.transactions:
                self.transactions.finish(has_failed=error is not None)
