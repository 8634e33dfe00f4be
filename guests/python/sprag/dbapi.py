"""A PEP 249 module on the run's transaction. It needs the same import, grant and inbox as `sprag.sql`.

    with dbapi.connect() as connection:
        connection.execute("UPDATE accounts SET balance = balance - %s WHERE id = %s", [amount, account])

Connections, cursors, values and errors are those of the `psycopg` package, whose other names this module also has.
A commit keeps the connection's writes in the run's transaction, and a failed run still undoes them.
"""

import re
import shlex
import sys
from collections.abc import Generator
from typing import Any, NoReturn, Self
from urllib.parse import parse_qsl, unquote

try:
    from ._db import transactions
except ImportError as error:
    error.add_note("Sprag's database drivers need the import sprag:handler/sql in the handler's wit/world.wit.")
    raise
from ._db import date_styles, deadlines, other_drivers
from ._db.address import Address
from ._db.backend import Backend
from ._db.libpq import PGconn, can_suspend, psycopg, refuse
from ._db.options import find_unknown

apilevel = "2.0"
threadsafety = 1
paramstyle = "pyformat"


def __getattr__(name: str) -> Any:
    if name.startswith("_") and name != "__version__":
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(psycopg, name)


class _RunConnection(psycopg.BaseConnection):
    @classmethod
    def _create(
        cls,
        *,
        autocommit: bool = False,
        context: Any = None,
        row_factory: Any = None,
        cursor_factory: Any = None,
        options: str | None = None,
        server_settings: dict[str, str] | None = None,
        **parameters: object,
    ) -> Self:
        if unknown := find_unknown(parameters):
            raise psycopg.ProgrammingError(f'invalid connection option "{unknown}"')
        connection = cls(PGconn(Backend(Address.from_parameters(parameters), options, server_settings or {})))
        connection._autocommit = autocommit
        connection._adapters = psycopg.adapt.AdaptersMap((context or psycopg).adapters)
        connection._prepared.prepare_threshold = None
        connection.row_factory = row_factory or connection.row_factory
        connection.cursor_factory = cursor_factory or connection.cursor_factory
        return connection

    @property
    def adapters(self) -> Any:
        """The connection's adapters. `%s` always selects the text format."""
        formats = psycopg.adapt.PyFormat
        self._adapters._dumpers[formats.AUTO] = self._adapters._dumpers[formats.TEXT]
        self._adapters._own_dumpers[formats.AUTO] = False
        return self._adapters

    @property
    def prepare_threshold(self) -> None:
        """Always None, because the host prepares statements."""

    @prepare_threshold.setter
    def prepare_threshold(self, _value: object) -> None:
        pass

    def cursor(self, name: str = "", *, scrollable: object = None, withhold: bool = False, **options: Any) -> Any:
        """Creates a cursor. The host has no server-side cursors, so a named one also fetches all its rows at once."""
        cursor = super().cursor(**options)
        if name:
            attributes = {"name": name, "scrollable": scrollable, "withhold": withhold, "itersize": 100}
            cursor = type("NamedCursor", (type(cursor),), attributes)(self, row_factory=cursor.row_factory)
        return cursor

    def _commit_gen(self) -> Generator[Any, Any, None]:
        """psycopg sends nothing if the transaction has had no statement, but an ORM may have opened its scope."""
        yield from super()._commit_gen()
        self.pgconn.backend.end_scope(commit=True)

    def _rollback_gen(self) -> Generator[Any, Any, None]:
        yield from super()._rollback_gen()
        self.pgconn.backend.end_scope(commit=False)

    def _should_cancel(self) -> bool:
        return False

    def __del__(self) -> None:
        """There is no socket to warn about, and the end of the run rolls an open transaction back."""


def _parse_conninfo(conninfo: str) -> dict[str, Any]:
    if not conninfo:
        return {}
    if re.match(r"[\w+]+://", conninfo):
        return _parse_url(conninfo)
    return dict(word.partition("=")[::2] for word in shlex.split(re.sub(r"\s*=\s*", "=", conninfo)))


def _parse_url(url: str) -> dict[str, Any]:
    """Unlike other URLs, libpq's can have several hosts."""
    rest = url.partition("://")[2]
    found: Any = re.fullmatch(r"(?:([^:@/]*)[^@/]*@)?([^/?]*)/?([^?]*)\??(.*)", rest, re.DOTALL)
    user, servers, database, query = found.groups("")
    pairs = [re.findall(r"^(?:\[(.*)\]|([^:]*)):?(.*)", server)[0] for server in servers.split(",")]
    parts = {
        "user": user,
        "host": ",".join(address or name for address, name, _ in pairs),
        "port": ",".join(port for _, _, port in pairs),
        "dbname": database,
    }
    return {name: unquote(part) for name, part in parts.items()} | dict(parse_qsl(query))


def _combine(conninfo: str, options: dict[str, Any]) -> dict[str, Any]:
    return _parse_conninfo(conninfo) | {name: value for name, value in options.items() if value is not None}


def _complete(operation: Generator[Any, Any, Any], ready: object = None) -> Any:
    try:
        operation.send(ready)
    except StopIteration as stop:
        return stop.value
    _refuse_notifications()


def _refuse_notifications() -> NoReturn:
    refuse("sql-statement", "a handler cannot wait for notifications from the database; send it a message")


class Connection(_RunConnection, psycopg.Connection):
    """A `psycopg.Connection` on the run's transaction. It can be created at top level, and used in every run."""

    @classmethod
    def connect(cls, conninfo: str = "", **options: Any) -> Self:
        """Takes the arguments of `psycopg.connect`. An address must be that of the endpoint's store, or an alias."""
        return cls._create(**_combine(conninfo, options))

    def wait(self, gen: Generator[Any, Any, Any], *_: object, **__: object) -> Any:
        """Runs one of psycopg's operations."""
        return _complete(gen)


class AsyncConnection(_RunConnection, psycopg.AsyncConnection):
    """A `psycopg.AsyncConnection` on the run's transaction. The transactions of concurrent tasks take turns."""

    @classmethod
    async def connect(cls, conninfo: str = "", **options: Any) -> Self:
        """Like `Connection.connect`."""
        connection = cls._create(**_combine(conninfo, options))
        connection.pgconn.backend.is_async = True
        return connection

    async def wait(self, gen: Generator[Any, Any, Any], *_: object, **__: object) -> Any:
        """Runs one of psycopg's operations, after the transactions of other tasks and within this task's timeouts."""
        try:
            return await self._run_in_turn(gen)
        except psycopg.errors.QueryCanceled:
            deadline = deadlines.find()
            if deadline is None or deadline.seconds_left > 0:
                raise
        if not can_suspend.get():
            raise deadlines.Expired(deadline)
        await deadline.cancel_task()

    async def _run_in_turn(self, gen: Generator[Any, Any, Any]) -> Any:
        coordinator = transactions.find()
        if coordinator is None or not can_suspend.get():
            return _complete(gen)
        self.pgconn.may_postpone = True
        try:
            next(gen)
        except StopIteration as stop:
            return stop.value
        finally:
            self.pgconn.may_postpone = False
        if self.pgconn.unsent is None:
            _refuse_notifications()
        await coordinator.wait_for_turn()
        return _complete(gen, psycopg.waiting.Ready.W)


connect = Connection.connect
date_styles.install()

if sys.platform == "wasi":
    psycopg.connect = psycopg.Connection.connect = connect
    psycopg.AsyncConnection.connect = AsyncConnection.connect
    other_drivers.extend_psycopg()
