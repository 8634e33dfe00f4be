"""Runs the driver on the test host's database. The suite creates tables, so the check of statements is left out."""

import os
from importlib import import_module
from typing import Any

import pytest
from sprag._db import transactions
from sprag._net import traffic
from sprag.dbapi import psycopg
from sprag.testing import _database
from wit_world.imports import sql

pytest.register_assert_rewrite("sqlalchemy.testing.assertions")

from sqlalchemy.testing.plugin.pytestplugin import *  # noqa: E402, F403

with psycopg.connect(os.environ["DATABASE_URL"]) as setup:
    setup.execute("CREATE SCHEMA test_schema; CREATE SCHEMA test_schema_2; CREATE EXTENSION hstore")

database = _database.Database(os.environ["DATABASE_URL"])


def query_driver(text: str, parameters: list[Any], in_transaction: bool) -> Any:
    # The suite changes the schema, which the driver takes to be constant during a run.
    if text.lstrip().upper().startswith(("CREATE", "ALTER", "DROP")):
        transactions.current()._connected.clear()
    return database.query_driver(text, parameters, in_transaction)


def query_in_transaction(text: str, parameters: list[Any], kept: int, depth: int) -> Any:
    """Commits between transactions, as the end of a run would. One transaction could not hold all the locks."""
    if kept == 0:
        database.set_depth(0, 0)
        database._connection.pgconn.exec_(b"COMMIT; BEGIN")
    database.set_depth(kept, depth)
    return query_driver(text, parameters, True)


if os.environ["DRIVER"] == "sprag":
    sql.query_driver = query_driver
    sql.query_in_transaction = query_in_transaction
    sql.roll_back_to = database.roll_back_to
    sql.connect = lambda _address, _is_only: database.describe()
    _database.check_statement = lambda _text: False
    dialect = import_module("sprag.sqlalchemy").Dialect
    dialect.load_provisioning = lambda: import_module("sqlalchemy.dialects.postgresql.provision")
    traffic.Traffic().__enter__()


@pytest.fixture(autouse=True)
def forget_failure() -> None:
    """All tests share one run, which an overlap would fail permanently."""
    if traffic.current():
        transactions.current()._failure = None
