"""The SQLAlchemy dialect for `create_engine("sprag://")` and `create_async_engine("sprag://")`.

It is SQLAlchemy's psycopg dialect on `sprag.dbapi`. Its `name` stays `postgresql`, so that models keep their type
variants and compilation rules. The SDK registers it, and applications need not import this module.
"""

from functools import cache, partial
from importlib import import_module
from typing import Any

from . import dbapi
from ._db import transactions
from ._db.backend import Server

# isort: split
# `dbapi` must prepare psycopg before anything else imports it.
from psycopg.types import TypeInfo, hstore  # noqa: F401
from sqlalchemy.dialects.postgresql.psycopg import PGDialect_psycopg, PGDialectAsync_psycopg
from sqlalchemy.pool import QueuePool


def _get_server(connection: Any) -> Server:
    return connection.connection.driver_connection.pgconn.server


class Dialect(PGDialect_psycopg):
    """The dialect of `create_engine`."""

    supports_statement_cache = True

    @classmethod
    def get_async_dialect_cls(cls, url: object) -> type:
        """Selects the dialect of `create_async_engine`."""
        _make_tasks_take_turns()
        return AsyncDialect

    @classmethod
    def engine_created(cls, engine: Any) -> None:
        """Removes the pool's limit. Connections cost the server nothing, and a checkout could not wait for one."""
        if isinstance(engine.pool, QueuePool):
            engine.pool._max_overflow = -1

    def connect(self, *arguments: Any, **options: Any) -> Any:
        """Opens a connection on the run's transaction."""
        return dbapi.connect(*arguments, **options)

    def get_isolation_level(self, dbapi_connection: object) -> str:
        """The level of the run's transaction. A transaction that requests a higher one fails."""
        return "READ COMMITTED"

    def _get_server_version_info(self, connection: Any) -> tuple[int, int]:
        return divmod(_get_server(connection).version, 10000)

    def _get_default_schema_name(self, connection: Any) -> str:
        return _get_server(connection).schema

    def _set_backslash_escapes(self, connection: Any) -> None:
        self._backslash_escapes = False

    def _type_info_fetch(self, connection: Any, name: str) -> Any:
        if name != "hstore":
            return super()._type_info_fetch(connection, name)
        oids = _get_server(connection).hstore
        return oids and TypeInfo(name, *oids)


class AsyncDialect(Dialect, PGDialectAsync_psycopg):
    """The dialect of `create_async_engine`."""

    supports_statement_cache = True

    def connect(self, *arguments: Any, **options: Any) -> Any:
        """Opens a connection on the run's transaction."""
        return self.loaded_dbapi.connect(*arguments, async_creator_fn=dbapi.AsyncConnection.connect, **options)


@cache
def _make_tasks_take_turns() -> None:
    """A task cannot wait once it is inside SQLAlchemy's synchronous code, so it takes its turn before that."""
    for name in ("engine", "result", "session"):
        module: Any = import_module(f"sqlalchemy.ext.asyncio.{name}")
        module.greenlet_spawn = partial(_spawn_in_turn, module.greenlet_spawn)


async def _spawn_in_turn(spawn: Any, /, *arguments: Any, **options: Any) -> Any:
    await transactions.take_turn()
    return await spawn(*arguments, **options)
