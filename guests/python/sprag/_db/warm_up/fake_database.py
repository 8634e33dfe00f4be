"""A host whose database has one table with one row."""

import logging
import os
from collections.abc import Iterator
from contextlib import contextmanager

from wit_world.imports import context, sql

from .replacing import replacing

TABLE = "sprag_warm_up"
#: Each column's name, type and value.
_COLUMNS = (("id", 23, "1"), ("name", 25, "a"), ("total", 1700, "1.50"), ("created", 1184, "2030-01-02 03:04:05+00"))
_SETTINGS = [("DateStyle", "ISO, MDY"), ("IntervalStyle", "postgres"), ("TimeZone", "UTC")]
_REMAINING_MILLISECONDS = 3_600_000


def _connect(_address: sql.Address, _is_only: bool) -> sql.Server:
    return sql.Server(_SETTINGS, sql.Catalog(990000, "sprag_warm_up", None, False, None, [], []))


def _query(text: str, *_arguments: object) -> sql.TextRows:
    if text.startswith("SELECT"):
        return _select(len(_COLUMNS))
    return _select(1) if text.startswith("INSERT") else sql.TextRows([], [], 1)


def _ignore(_level: int) -> None:
    """The table never changes."""


def _select(count: int) -> sql.TextRows:
    columns = [sql.Column(name, type_oid, -1) for name, type_oid, _ in _COLUMNS[:count]]
    return sql.TextRows(columns, [[value for _, _, value in _COLUMNS[:count]]], 1)


@contextmanager
def fake_database() -> Iterator[None]:
    """Also hides the application's variables and loggers."""
    disabled = logging.root.manager.disable
    logging.disable()
    try:
        with (
            replacing(sql, connect=_connect, query_driver=_query, query_in_transaction=_query, roll_back_to=_ignore),
            replacing(context, remaining=lambda: _REMAINING_MILLISECONDS),
            replacing(os, environ={}),
        ):
            yield
    finally:
        logging.disable(disabled)
