"""The SQLAlchemy dialect for `create_engine("sprag://")` and `create_async_engine("sprag://")`.

It is SQLAlchemy's psycopg dialect on `sprag.dbapi`. Its `name` stays `postgresql`, so that models keep their type
variants and compilation rules. The SDK registers it, and applications need not import this module. In a
component, it also serves `postgresql://` and the URLs of psycopg, psycopg2 and asyncpg.
"""

from importlib.util import find_spec
from typing import Any

import sqlalchemy

if sqlalchemy.__version__.startswith(("0.", "1.")):
    raise ImportError(f"Sprag needs SQLAlchemy 2.0 or later; upgrade it from {sqlalchemy.__version__}")

# ruff: noqa: E402
from . import dbapi
from ._db import other_drivers, sessions
from ._db.backend import refuse_isolation
from ._db.server import Server

# isort: split
# `dbapi` must prepare psycopg before anything else imports it.
from psycopg.types import TypeInfo, hstore  # noqa: F401
from sqlalchemy import event, types
from sqlalchemy.dialects import postgresql
from sqlalchemy.dialects.postgresql.psycopg import PGDialect_psycopg, PGDialectAsync_psycopg
from sqlalchemy.pool import QueuePool

#: The URL scheme of each engine so far, and whether it is async. The build warms up these dialects.
used_drivers: dict[tuple[str, bool], None] = {}


def _get_server(connection: Any) -> Server:
    return connection.connection.driver_connection.pgconn.server


class Dialect(PGDialect_psycopg):
    """The dialect of `create_engine`."""

    supports_statement_cache = True

    @classmethod
    def get_async_dialect_cls(cls, url: object) -> type:
        """Selects the dialect of `create_async_engine`."""
        return cls if cls.is_async else AsyncDialect

    @classmethod
    def engine_created(cls, engine: Any) -> None:
        """Removes the pool's limit. Connections cost the server nothing, and a checkout could not wait for one."""
        used_drivers[engine.url.drivername, engine.dialect.is_async] = None
        if isinstance(engine.pool, QueuePool):
            engine.pool._max_overflow = -1
        if cls.is_async:
            sessions.make_tasks_take_turns()

    def do_begin(self, dbapi_connection: Any) -> None:
        """psycopg sends BEGIN only with the first statement."""
        if not dbapi_connection.autocommit and (backend := sessions.get_backend(dbapi_connection)):
            backend.open_scope()

    def do_rollback(self, dbapi_connection: Any) -> None:
        """SQLAlchemy also calls this when it closes a connection. An explicit rollback has already ended the scope."""
        if backend := sessions.get_backend(dbapi_connection):
            backend.close_scope()
        super().do_rollback(dbapi_connection)

    def connect(self, *arguments: Any, **options: Any) -> Any:
        """Opens a connection on the run's transaction."""
        return dbapi.connect(*arguments, **options)

    def get_isolation_level_values(self, dbapi_connection: object) -> tuple[str, ...]:
        """The run's transaction is READ COMMITTED, and PostgreSQL treats READ UNCOMMITTED in the same way."""
        return ("AUTOCOMMIT", "READ COMMITTED", "READ UNCOMMITTED")

    def get_isolation_level(self, dbapi_connection: Any) -> str:
        """Needs no statement."""
        connection = getattr(dbapi_connection, "driver_connection", dbapi_connection)
        return (connection.isolation_level or dbapi.IsolationLevel.READ_COMMITTED).name.replace("_", " ")

    def _assert_and_set_isolation_level(self, dbapi_conn: Any, level: str) -> None:
        """SQLAlchemy's own error would blame PostgreSQL."""
        if level.replace("_", " ").upper() in ("REPEATABLE READ", "SERIALIZABLE"):
            raise dbapi.NotSupportedError(refuse_isolation(level))
        super()._assert_and_set_isolation_level(dbapi_conn, level)

    def _get_server_version_info(self, connection: Any) -> tuple[int, int]:
        return divmod(_get_server(connection).version, 10000)

    def _get_default_schema_name(self, connection: Any) -> str | None:
        server = _get_server(connection)
        if "search_path" in connection.connection.driver_connection.pgconn.backend.settings:
            return super()._get_default_schema_name(connection)
        return server.default_schema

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


class Psycopg2Dialect(Dialect):
    """Like psycopg2, it writes parameters into the statement without casts, and returns addresses as text."""

    supports_statement_cache = True
    colspecs = {  # noqa: RUF012
        generic: specific
        for generic, specific in Dialect.colspecs.items()
        if not issubclass(generic, types.String | types.Integer | types.Date | types.DateTime | types.Time)
        or specific is PGDialect_psycopg.__base__.colspecs.get(generic)
    }

    def __init__(self, executemany_mode: str = "", executemany_batch_page_size: int = 0, **options: Any) -> None:
        super().__init__(**{"native_inet_types": False} | options)

    def connect(self, *arguments: Any, **options: Any) -> Any:
        """Opens a connection on the run's transaction."""
        connection = super().connect(*arguments, **{"cursor_factory": dbapi.ClientCursor} | options)
        connection.pgconn.backend.prefers_iso_dates = True
        return connection


class AsyncpgDialect(AsyncDialect):
    """As with asyncpg, the cause of a driver's error is one of asyncpg's exceptions."""

    supports_statement_cache = True

    @classmethod
    def engine_created(cls, engine: Any) -> None:
        """Also listens for errors."""
        super().engine_created(engine)
        if find_spec("asyncpg"):
            event.listen(engine, "handle_error", lambda it: other_drivers.add_asyncpg_cause(it.original_exception))


#: The dialect of `postgresql://`, which means psycopg2 before SQLAlchemy 2.1.
DefaultDialect = Psycopg2Dialect if postgresql.dialect.driver == "psycopg2" else Dialect

sessions.install()
