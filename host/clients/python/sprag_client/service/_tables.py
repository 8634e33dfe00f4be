"""Creates and purges the tables of `once`."""

import threading
import time
from collections.abc import Callable
from datetime import timedelta
from functools import partial

from ._arguments import to_milliseconds
from ._database import PURGE_BATCH, Begin, Database, Transaction, find_statements
from ._log import log

LatePurge = Callable[[Begin], None]
RETENTION = timedelta(days=30)
_PURGE_INTERVAL_SECONDS = 60
_COUNT_TABLE = {
    "postgresql": "SELECT num_nonnulls(to_regclass('{}'))",
    "sqlite": "SELECT count(*) FROM sqlite_master WHERE name = '{}'",
}
# IF NOT EXISTS alone fails when two transactions create a table at once. The key is "sprag" in ASCII.
_LOCK_CREATION = "SELECT 1 FROM pg_advisory_xact_lock(495807783271)"


def schema(dialect: str) -> str:
    """The SQL that creates the tables of `once`, for a migration. `dialect` is `postgresql` or `sqlite`."""
    return "".join(f"{statement};\n" for statement in find_statements(dialect, "create"))


def create_tables(database: Database) -> None:
    """Creates the tables of `once` unless they exist. Several instances can call it at the same time."""
    with database._transaction() as transaction:
        statements = find_statements(transaction.dialect, "create")
        if transaction.dialect == "postgresql":
            # CREATE INDEX would wait for all running jobs and hold up new ones, even though the index exists.
            if has_tables(transaction):
                return
            transaction.execute(_LOCK_CREATION, {})
        for statement in statements:
            transaction.execute(statement, {})


def has_tables(transaction: Transaction) -> bool:
    return has_markers(transaction) and _has_table(transaction, "sprag_fences")


def has_markers(transaction: Transaction) -> bool:
    return _has_table(transaction, "sprag_markers")


def _has_table(transaction: Transaction, name: str) -> bool:
    return transaction.execute(_COUNT_TABLE[transaction.dialect].format(name), {})[0][0] == 1


def purge(database: Database, retention: timedelta = RETENTION) -> int:
    """Deletes the markers and fences that are older than `retention`, in batches. Returns the number of rows.

    This also deletes the markers of unresolved events, which only the host knows. `retention` must exceed their age.
    """
    cutoff = time.time_ns() // 1_000_000 - _check_retention(retention)
    total = 0
    while True:
        with database._transaction() as transaction:
            if transaction.dialect == "postgresql" and not database._join:
                transaction.run("relax", {})
            counts = transaction.purge_batch(cutoff)
        total += sum(counts)
        if max(counts) < PURGE_BATCH:
            return total


def _check_retention(retention: timedelta) -> int:
    if milliseconds := to_milliseconds("retention", retention):
        return milliseconds
    raise ValueError("retention must be positive")


class Purger:
    """Purges a batch in the first job, then once a minute, or in the next job after a full batch."""

    def __init__(self, retention: timedelta) -> None:
        self._retention = _check_retention(retention)
        self._lock = threading.Lock()
        self._due = time.monotonic()

    def purge_if_due(self, transaction: Transaction, dispatched: int, keep_since: int | None) -> LatePurge | None:
        """`keep_since` is the time of the endpoint's oldest unresolved event, which may still be resubmitted.

        If the isolation level of the job's transaction forbids a purge, returns one to run after the commit.
        """
        with self._lock:
            now = time.monotonic()
            if now < self._due:
                return None
            self._due = now + _PURGE_INTERVAL_SECONDS
        expiry = dispatched - self._retention
        cutoff = expiry if keep_since is None else min(expiry, keep_since)
        if transaction.dialect == "postgresql" and transaction.run("strict", {}):
            return partial(self._purge_separately, cutoff)
        self._purge_batch(transaction, cutoff)
        return None

    def _purge_separately(self, cutoff: int, begin: Begin) -> None:
        try:
            with begin() as transaction:
                transaction.run("relax", {})
                self._purge_batch(transaction, cutoff)
        except Exception:
            # The job has committed, so this error must not change its result.
            log.warning("cannot purge expired markers", exc_info=True)

    def _purge_batch(self, transaction: Transaction, cutoff: int) -> None:
        if max(transaction.purge_batch(cutoff)) >= PURGE_BATCH:
            with self._lock:
                self._due = time.monotonic()
