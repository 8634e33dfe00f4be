"""Reads `timestamptz` in the date styles other than ISO, for which psycopg raises `NotImplementedError`."""

from datetime import datetime
from typing import Any

from .libpq import PGconn, psycopg

_types = psycopg.types.datetime
_create_loader = _types.TimestamptzLoader.__init__
_load = _types.TimestamptzLoader.load


def install() -> None:
    """Changes the class itself, because Django registers subclasses."""
    _types.TimestamptzLoader.__init__ = _create_any_style_loader
    _types.TimestamptzLoader.load = _load_any_style


def _create_any_style_loader(loader: Any, oid: int, context: Any = None) -> None:
    _create_loader(loader, oid, context)
    pgconn = loader.connection and loader.connection.pgconn
    loader._local_loader = None
    if isinstance(pgconn, PGconn) and not _types._get_datestyle(loader.connection).startswith(b"ISO"):
        loader._local_loader = _types.TimestampLoader(oid, context)
        # psycopg 3.2 replaces the instance's method.
        vars(loader).pop("load", None)


def _load_any_style(loader: Any, data: bytes) -> datetime:
    """These styles end with the zone's abbreviation, which also decides between the two readings of a repeated hour."""
    if loader._local_loader is None:
        return _load(loader, data)
    text, _, abbreviation = bytes(data).rpartition(b" ")
    local = loader._local_loader.load(text or abbreviation)
    readings = [local.replace(tzinfo=loader._timezone, fold=fold) for fold in (0, 1)]
    matches = [reading for reading in readings if reading.tzname() == abbreviation.decode()]
    if len({match.utcoffset() for match in matches}) != 1:
        raise psycopg.DataError(
            f"cannot determine the offset of the timestamptz {bytes(data).decode()!r}; "
            'connect with options="-c datestyle=ISO"'
        )
    return matches[0]
