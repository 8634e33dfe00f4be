"""Classifies database errors by their codes and classes, without importing a driver."""

import sys
from collections.abc import Iterator
from typing import Any

_TRANSIENT_STATES = (
    "08",  # connection_exception, a whole class
    "25P03",  # idle_in_transaction_session_timeout
    "40001",  # serialization_failure
    "40P01",  # deadlock_detected
    "53300",  # too_many_connections
    "55P03",  # lock_not_available
    "57P01",  # admin_shutdown
    "57P02",  # crash_shutdown
    "57P03",  # cannot_connect_now
    "57P05",  # idle_session_timeout
)
_SQLITE_BUSY, _SQLITE_LOCKED = 5, 6


def is_transient(error: BaseException) -> bool:
    return any(map(_is_transient_itself, _causes(error)))


def is_lock_timeout(error: BaseException) -> bool:
    return has_state(error, "55P03") or any(map(_is_sqlite_locked, _causes(error)))


def _is_sqlite_locked(error: BaseException) -> bool:
    return getattr(error, "sqlite_errorcode", 0) & 0xFF in (_SQLITE_BUSY, _SQLITE_LOCKED)


def _causes(error: BaseException | None) -> Iterator[BaseException]:
    """SQLAlchemy and Django raise their own errors `from` the driver's. peewee keeps that in `orig`."""
    seen = set()
    while error is not None and id(error) not in seen:
        seen.add(id(error))
        yield error
        original = getattr(error, "orig", None)
        error = error.__cause__ or (original if isinstance(original, BaseException) else None)


def has_state(error: BaseException, state: str) -> bool:
    return any(_state(cause) == state for cause in _causes(error))


def _state(error: BaseException) -> str | None:
    state = getattr(error, "sqlstate", None) or getattr(error, "pgcode", None)
    return state if isinstance(state, str) else None


def _class(module: str, name: str) -> Any:
    """A module that is not loaded has raised nothing, and nothing is an instance of the empty tuple."""
    return getattr(sys.modules.get(module), name, ())


def _is_transient_itself(error: Any) -> bool:
    if state := _state(error):
        return state.startswith(_TRANSIENT_STATES)
    if isinstance(error, _class("sqlite3", "Error")):
        return _is_sqlite_locked(error)
    if isinstance(error, _class("sqlalchemy.exc", "DBAPIError")):
        return error.connection_invalidated
    # Without a state, these come from the connection or its pool, and not from the server.
    unavailable = (
        _class("psycopg", "OperationalError"),
        _class("psycopg2", "OperationalError"),
        _class("psycopg2.pool", "PoolError"),
        _class("sqlalchemy.exc", "TimeoutError"),
    )
    # psycopg2 raises its plain DatabaseError for some lost connections.
    return isinstance(error, unavailable) or type(error) is _class("psycopg2", "DatabaseError")
