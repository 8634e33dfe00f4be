"""Handles the run that `sprag forget` sends, which erases sessions from the markers of `once`."""

import inspect
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator
from contextlib import (
    AbstractAsyncContextManager,
    AbstractContextManager,
    AsyncExitStack,
    ExitStack,
    asynccontextmanager,
    contextmanager,
)
from functools import partial
from typing import Any

from ._database import AsyncDatabase, Database
from ._delivery import Delivery
from ._failures import failed
from ._tables import has_markers

ERASURE_TYPE = "sprag.forget"

_OpenedAsync = AsyncDatabase | AbstractAsyncContextManager[AsyncDatabase]
#: Returns an adapter whose connection the library closes, or a context manager that lends one.
OpenDatabase = Callable[[], Database | AbstractContextManager[Database] | _OpenedAsync]


class Eraser:
    def __init__(self, databases: Iterable[OpenDatabase] | None) -> None:
        self._databases = None if databases is None else list(databases)
        for database in self._databases or []:
            if not callable(database) or inspect.iscoroutinefunction(database):
                raise TypeError(
                    "databases must list plain functions that open an adapter, such as lambda: SQLAlchemy(Session()), "
                    f"or functions with @contextmanager or @asynccontextmanager; got {type(database).__name__}"
                )

    def handle(self, delivery: Delivery) -> Awaitable[None] | None:
        """Erases in the job's thread. The awaitable continues on the event loop, for the async drivers."""
        if self._databases is None:
            raise failed(
                "once-setup",
                "the service does not state its databases, so their markers cannot be erased. List them in "
                "Service(databases=[...]), or pass an empty list if the application does not use once",
            )
        erase = partial(_erase, delivery.json())
        markers, remaining = 0, []
        for open_database in self._databases:
            opened = open_database()
            if isinstance(opened, AsyncDatabase | AbstractAsyncContextManager):
                remaining.append(opened)
            else:
                with _borrow(opened) as database:
                    markers += erase(database)

        def reply(markers: int) -> None:
            delivery.reply("sprag.forgotten", json={"markers": markers})

        async def erase_remaining(markers: int) -> None:
            for opened in remaining:
                async with _borrow_async(opened) as database:
                    markers += await database._run(lambda sync, _: erase(sync))
            reply(markers)

        if remaining:
            return erase_remaining(markers)
        reply(markers)
        return None


def _erase(request: dict[str, Any], database: Database) -> int:
    with database._take_turn(), database._transaction() as transaction:
        if not has_markers(transaction):
            return 0
        sessions = (session.replace("\0", "") for session in request["sessions"])
        return sum(len(transaction.run("erase", {"session": it, "scope": request["scope"]})) for it in sessions)


@contextmanager
def _borrow(opened: Any) -> Iterator[Database]:
    with ExitStack() as stack:
        if isinstance(opened, Database):
            stack.callback(opened._close)
        elif isinstance(opened, AbstractContextManager):
            opened = stack.enter_context(opened)
        yield _check_adapter(opened, Database)


@asynccontextmanager
async def _borrow_async(opened: Any) -> AsyncIterator[AsyncDatabase]:
    async with AsyncExitStack() as stack:
        if isinstance(opened, AsyncDatabase):
            stack.push_async_callback(opened._close)
        else:
            opened = await stack.enter_async_context(opened)
        yield _check_adapter(opened, AsyncDatabase)


def _check_adapter(value: Any, kind: type) -> Any:
    if not isinstance(value, kind):
        raise failed(
            "once-setup",
            "a function in databases must give an adapter, such as SQLAlchemy(session) or AsyncSQLAlchemy(session); "
            f"got {type(value).__name__}",
        )
    return value
