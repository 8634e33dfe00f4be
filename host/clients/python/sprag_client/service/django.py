"""The adapter for `once`, for Django 4.2 or later."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, nullcontext
from functools import partial
from typing import Any

from django.db import DEFAULT_DB_ALIAS, connections
from django.db.transaction import atomic

from ._database import Begin, Database, Parameters, Rows, Transaction, report_loss, to_pyformat, without_preparing
from ._failures import connection_lost, transaction_ended
from ._shadow import shadow

__all__ = ["Django"]


class Django(Database):
    """A database alias. The job runs in `atomic`, and cannot call `commit()`, `rollback()` or `on_commit`."""

    def __init__(self, alias: str = DEFAULT_DB_ALIAS, *, join: bool = False) -> None:
        super().__init__(join)
        self._alias = alias

    @contextmanager
    def _transaction(self) -> Iterator[Transaction]:
        connection = connections[self._alias]
        transaction = Transaction(connection.vendor, partial(_execute, connection))
        if connection.vendor == "sqlite":
            transaction.guard = partial(connection.execute_wrapper, _require_transaction)
        with ExitStack() as stack:
            if self._join:
                self._check_state(connection.in_atomic_block)
            elif not connection.in_atomic_block:
                if not _is_autocommit(connection):
                    raise RuntimeError("Django's autocommit is off; call once in `atomic` with join=True, and commit")
                # In a thread that the job has started, nothing else replaces a broken or expired connection.
                connection.close_if_unusable_or_obsolete()
                stack.callback(connection.close_if_unusable_or_obsolete)
            # With `transaction_mode`, BEGIN itself waits for SQLite's lock.
            with transaction.limit_sqlite_wait() if connection.vendor == "sqlite" else nullcontext():
                # A durable block refuses to be nested, except in the transaction of a TestCase.
                stack.enter_context(atomic(self._alias, savepoint=not self._join, durable=not self._join))
            transaction.find_deferred_work = partial(_find_hook, connection, len(connection.run_on_commit))
            # `connect` would leave the atomic block, so that each later statement commits without the marker.
            with report_loss(partial(_is_lost, connection)), shadow(connection, "connect", _refuse_connection):
                yield transaction

    def _close(self) -> None:
        """Django manages its connections."""

    def _detach(self) -> Begin:
        # This refuses a connection that is still in the joined transaction.
        return Django(self._alias)._transaction

    def _sqlite_path(self) -> str | None:
        connection = connections[self._alias]
        return str(connection.settings_dict["NAME"]) if connection.vendor == "sqlite" else None


def _is_autocommit(connection: Any) -> bool:
    """Unlike `get_autocommit`, this does not connect."""
    return connection.settings_dict["AUTOCOMMIT"] if connection.connection is None else connection.get_autocommit()


def _is_lost(connection: Any) -> bool:
    driver = connection.connection
    return connection.closed_in_transaction or driver is None or bool(getattr(driver, "closed", False))


def _refuse_connection() -> None:
    raise connection_lost()


def _require_transaction(execute: Callable[..., Any], sql: str, parameters: Any, many: bool, context: Any) -> Any:
    if not context["connection"].connection.in_transaction:
        raise transaction_ended()
    return execute(sql, parameters, many, context)


def _find_hook(connection: Any, earlier: int) -> str | None:
    """The `earlier` hooks are those of a joined transaction from before `once`, which a repeat registers too."""
    for _, function, *_ in connection.run_on_commit[earlier:]:
        return f"on_commit({getattr(function, '__qualname__', type(function).__name__)})"
    return None


def _execute(connection: Any, statement: str, parameters: Parameters) -> Rows:
    with connection.cursor() as cursor, without_preparing(connection.connection):
        cursor.execute(to_pyformat(statement), parameters or None)
        return cursor.fetchall() if cursor.description else []
