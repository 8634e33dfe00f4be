"""The parts of psycopg2 and asyncpg that applications use next to an ORM. Both need native code for the rest."""

import sys
from functools import cache, partial
from importlib import import_module
from types import ModuleType
from typing import Any, NoReturn

from .libpq import ERROR_FIELDS, psycopg, refuse

_PEP_249_NAMES = """Warning Error InterfaceError DatabaseError DataError OperationalError IntegrityError InternalError
    ProgrammingError NotSupportedError Binary Date Time Timestamp apilevel paramstyle threadsafety"""


def extend_psycopg() -> None:
    """Accepts the idioms of psycopg2 that would otherwise fail."""

    class TupleDumper(psycopg.types.composite.TupleDumper):
        def quote(self, values: tuple[Any, ...]) -> bytes:
            """Makes `IN %s` work where parameters are written into the statement."""
            return b"(" + b", ".join(bytes(self._tx.as_literal(value)) for value in values) + b")"

    psycopg.adapters.register_dumper(tuple, TupleDumper)
    psycopg.Error.pgcode = property(lambda error: error.sqlstate)
    psycopg.Error.pgerror = property(lambda error: error.sqlstate and f"ERROR:  {error}\n")


def add_asyncpg_cause(error: Any) -> None:
    if isinstance(error, psycopg.Error) and error.pgresult:
        fields = error.pgresult.result.error
        by_letter = {letter: fields[name] for letter, name in ERROR_FIELDS.items() if name in fields}
        error.__cause__ = import_module("asyncpg").PostgresError.new(by_letter)


@cache
def _create_unavailable(module: str, name: str) -> type:
    """Can be imported, extended and used in annotations, but not called."""
    if name.startswith("__"):
        raise AttributeError(f"module {module!r} has no attribute {name!r}")

    def fail(*_: object, **__: object) -> NoReturn:
        connect = "AsyncConnection.connect" if module.startswith("asyncpg") else "connect"
        refuse(
            f"package:{module.partition('.')[0]}",
            f"{module}.{name} is not available in a Sprag handler, whose connections are those of psycopg 3. "
            f"Use your ORM, or sprag.dbapi.{connect}() and psycopg's API",
        )

    return type(name, (), {"__new__": fail, "__class_getitem__": lambda cls, _: cls})


def _add_module(package: ModuleType, name: str, **members: Any) -> None:
    module = ModuleType(f"{package.__name__}.{name}")
    public = {key: value for key, value in members.items() if not key.startswith("_")}
    vars(module).update(public, __getattr__=partial(_create_unavailable, module.__name__))
    sys.modules[module.__name__] = module
    setattr(package, name, module)


def _fill_psycopg2(package: Any) -> None:
    errors = psycopg.errors
    vars(package).update({name: getattr(psycopg, name) for name in _PEP_249_NAMES.split()}, __version__="2.9 (Sprag)")
    package.connect = _create_unavailable("psycopg2", "connect")
    _add_module(package, "errors", **vars(errors))
    _add_module(package, "sql", **vars(psycopg.sql))
    _add_module(package, "pool")
    _add_module(package, "_psycopg", **vars(errors))
    _add_module(
        package,
        "extensions",
        QueryCanceledError=errors.QueryCanceled,
        TransactionRollbackError=errors.TransactionRollback,
        **{f"ISOLATION_LEVEL_{level.name}": level for level in psycopg.IsolationLevel},
        **{f"TRANSACTION_STATUS_{status.name}": status for status in psycopg.pq.TransactionStatus},
    )
    ranges = {f"{kind}Range": psycopg.types.range.Range for kind in ("", "Numeric", "Date", "DateTime", "DateTimeTZ")}
    _add_module(package, "_range", **ranges)
    # psycopg adapts UUIDs without a registration.
    _add_module(package, "extras", **ranges, Json=psycopg.types.json.Json, register_uuid=lambda *_, **__: None)


def _fill_asyncpg(package: Any) -> None:
    for source in ("asyncpg.exceptions", "asyncpg.types"):
        module = import_module(source)
        vars(package).update({name: getattr(module, name) for name in module.__all__})
    package.__version__ = import_module("asyncpg._version").__version__
    for name in ("connect", "create_pool", "Connection", "Pool", "Record"):
        setattr(package, name, _create_unavailable("asyncpg", name))
    for name in ("connection", "pool", "protocol"):
        _add_module(package, name)


#: These run in place of each package's `__init__.py`.
PACKAGES = {"psycopg2": _fill_psycopg2, "asyncpg": _fill_asyncpg}
