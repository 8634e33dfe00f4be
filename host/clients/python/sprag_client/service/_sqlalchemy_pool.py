"""Keeps SQLAlchemy from giving a job a new connection, on which its statements would commit without the marker.

A `Session` reconnects after `rollback()` or `close()`, a `Connection` after a lost connection, and a `scoped_session`
creates a new session after `remove()`. All of them take the connection from a pool, so the pools' events see each case.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any

from sqlalchemy import event
from sqlalchemy.engine import Connection
from sqlalchemy.pool import Pool

from ._failures import connection_lost, transaction_ended

_INFO_KEY = "sprag_watch"
_current: ContextVar["Watch | None"] = ContextVar("sprag_watch", default=None)


class Watch:
    def __init__(self) -> None:
        self.is_lost = False
        self._connection: Connection | None = None

    @contextmanager
    def guard(self, connection: Connection) -> Iterator[None]:
        # The entry stays until the next checkout, because only the rollback may discover the loss.
        connection.info[_INFO_KEY] = self
        self._connection = connection
        token = _current.set(self)
        try:
            yield
        finally:
            _current.reset(token)
            # A task that the job has started keeps its context.
            self._connection = None

    def check_checkout(self) -> None:
        if self._connection is None:
            return
        if self.is_lost:
            raise connection_lost()
        if self._connection.closed:
            raise transaction_ended()


@event.listens_for(Pool, "invalidate")
def _note_loss(dbapi_connection: object, record: Any, error: object) -> None:
    if watch := record.info.get(_INFO_KEY):
        watch.is_lost = True


@event.listens_for(Pool, "checkout")
def _refuse_reopening(dbapi_connection: object, record: Any, proxy: object) -> None:
    record.info.pop(_INFO_KEY, None)
    if watch := _current.get():
        watch.check_checkout()
