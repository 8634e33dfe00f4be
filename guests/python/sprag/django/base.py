"""Django loads a backend's `DatabaseWrapper` from a module of this name."""

import sys
from collections.abc import Callable
from importlib import import_module
from typing import Any

from django.db.backends.postgresql import base

from .. import dbapi

_PARAMETERS = {"NAME": "dbname", "USER": "user", "HOST": "host", "PORT": "port"}


def _get_address(database: dict[str, Any]) -> dict[str, Any]:
    given = {parameter: database[key] for key, parameter in _PARAMETERS.items() if database.get(key)}
    return database.get("OPTIONS", {}) | given


class DatabaseWrapper(base.DatabaseWrapper):
    """A connection on the run's transaction."""

    Database = dbapi
    pool = None

    def __init__(self, settings_dict: dict[str, Any], *arguments: Any, **options: Any) -> None:
        # Django accepts an empty name only with a service, which it drops if the name is None.
        if not settings_dict["NAME"]:
            settings_dict["NAME"] = "" if settings_dict.get("OPTIONS", {}).get("service") else None
        super().__init__(settings_dict, *arguments, **options)
        # Django would import it in every message.
        import_module(self.ops.compiler_module)

    def get_connection_params(self) -> dict[str, Any]:
        """Leaves out the database that Django chooses when there is no `NAME`."""
        return super().get_connection_params() | {"dbname": None} | _get_address(self.settings_dict)

    def connect(self) -> None:
        """Connects, and runs the receivers of `connection_created`."""
        with self.execute_wrapper(self._skip_missing_catalog):
            super().connect()

    def chunked_cursor(self) -> Any:
        """The host returns whole results, so `QuerySet.iterator` uses an ordinary cursor."""
        return self.cursor()

    def check_database_version_supported(self) -> None:
        """Checks PostgreSQL's version. The embedded engine has none."""
        if self.connection.pgconn.server.has_catalogs:
            super().check_database_version_supported()

    def ensure_timezone(self) -> bool:
        """Gives the connection's statements Django's time zone. Returns False, because that needs no commit."""
        return self.connection is not None and self._configure_timezone(self.connection)

    def _set_autocommit(self, autocommit: bool) -> None:
        """`atomic` begins with this call, but psycopg sends BEGIN only with the first statement."""
        super()._set_autocommit(autocommit)
        if autocommit:
            self.connection.pgconn.backend.end_scope(commit=True)
        else:
            self.connection.pgconn.backend.open_scope()

    def _configure_timezone(self, connection: Any) -> bool:
        with self.wrap_database_errors:
            current = connection.info.parameter_status("TimeZone")
        if self.timezone_name not in (None, current.removeprefix("Etc/")):
            backend = connection.pgconn.backend
            backend.settings = backend.settings | {"timezone": self.timezone_name}
        return False

    def _skip_missing_catalog(self, execute: Callable[..., Any], sql: str, parameters: Any, *context: Any) -> Any:
        """`django.contrib.postgres` looks for extension types, of which the embedded engine has none."""
        if " FROM pg_type " in str(sql) and not self.connection.pgconn.server.has_catalogs:
            return execute("SELECT 0, 0 WHERE false", None, *context)
        return execute(sql, parameters, *context)


if sys.platform == "wasi":
    # Django's own ENGINE, and the backends that extend it, get this class too.
    base.DatabaseWrapper = DatabaseWrapper
