"""Treats each job as Django treats a request, if the application uses Django's databases."""

import sys
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from typing import Any

from ._log import log


@contextmanager
def manage_connections() -> Iterator[None]:
    """Replaces the thread's broken and expired connections, following `CONN_MAX_AGE` and `CONN_HEALTH_CHECKS`."""
    _close("close_if_unusable_or_obsolete")
    try:
        yield
    finally:
        _close("close_if_unusable_or_obsolete")


@asynccontextmanager
async def manage_connections_async() -> AsyncIterator[None]:
    """Gives the job its own thread for `sync_to_async`, so that concurrent jobs share no connection."""
    if _find_databases() is None:
        yield
        return
    from asgiref.sync import ThreadSensitiveContext, sync_to_async

    async with ThreadSensitiveContext():
        try:
            yield
        finally:
            await sync_to_async(_close)("close")


def _find_databases() -> Any:
    databases = sys.modules.get("django.db")
    # Another thread may be in the middle of the import.
    return databases if hasattr(databases, "reset_queries") and sys.modules["django.conf"].settings.configured else None


def _close(method: str) -> None:
    if (databases := _find_databases()) is None:
        return
    # With DEBUG, each connection records its queries.
    databases.reset_queries()
    for connection in databases.connections.all(initialized_only=True):
        try:
            getattr(connection, method)()
        except Exception:
            # The job's own work is not affected, so neither is its result.
            log.exception("cannot close Django's database connection %s", connection.alias)
