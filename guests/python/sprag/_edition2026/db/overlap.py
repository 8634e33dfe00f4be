"""Checks the statements that run while another transaction may hold locks. A run's connections share their locks.

A concurrent task's statement *overtakes* that transaction. On its own connection it might have waited for the
transaction's end, and the outcome is the same unless a later statement of the transaction conflicts with it.
PostgreSQL's counters show which tables both have used, so it does not matter which locks were taken, or by what.

A statement that the transaction *awaits* could never get one of its locks, so code that works on real connections
needs none of them. Other code would hang there, and fails here before it can overwrite a row.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import NoReturn

from ... import failed
from ..._db.server import Server, query
from ..._db.statements import ADVISORY_LOCKS, ANY_TABLE, Effects, Statement

_COUNTERS = """SELECT relid, relname, seq_scan + coalesce(idx_scan, 0), n_tup_ins, n_tup_upd + n_tup_del
    FROM pg_stat_xact_user_tables WHERE seq_scan + coalesce(idx_scan, 0) + n_tup_ins + n_tup_upd + n_tup_del > 0
    UNION ALL SELECT 0, '', 0, 0, 0 WHERE current_setting('track_counts')::boolean"""

#: Scans, inserted rows, and updated or deleted rows, by a table's id and name.
Counters = dict[tuple[str, str], tuple[str, ...]]


@dataclass
class Footprint:
    scanned: set[str] = field(default_factory=set)
    changed: set[str] = field(default_factory=set)


@dataclass(eq=False)
class History:
    """What a transaction has done, and what others have done in the meantime."""

    effects: Effects = field(default_factory=Effects)
    #: Whether `effects` includes those of the database's own code.
    is_expanded: bool = True
    overtakers: Footprint | None = None
    #: For each table in which it holds locks, the keys by which awaited statements have changed rows.
    awaited_changes: dict[str, set[tuple[str, str] | None]] = field(default_factory=dict)


def fail(problem: str) -> NoReturn:
    advice = "A run's connections share one transaction; end the first transaction before using another connection"
    raise failed("sql-overlap", f"{problem}. {advice}")


@contextmanager
def checking(
    server: Server, statement: Statement, own: History, awaiting: list[History], concurrent: list[History]
) -> Iterator[None]:
    """Surrounds the statement's execution. The lists have the other transactions that may hold locks."""
    effects = server.expand(statement.effects)
    for other in awaiting + concurrent:
        if shared := _intersect(effects.probed, other.effects.locked):
            fail(f"a statement tests whether another open transaction has locked {min(shared)}")

    # A plain read waits for no lock, but its task may have needed one before.
    overtaken = [other for other in concurrent if effects.may_lock or other.overtakers]
    # A transaction's locks also protect the statements that it awaits.
    earlier = [history.overtakers for history in (own, *awaiting) if history.overtakers]
    runs_dynamic_sql = ANY_TABLE in effects.locked
    is_measured = overtaken or earlier or runs_dynamic_sql
    before = _read_counters(server) if is_measured else None
    yield
    used = _measure(statement, effects, before, _read_counters(server)) if is_measured else Footprint()
    if runs_dynamic_sql:
        effects.updated |= used.changed & used.scanned
    _check_awaited_changes(statement, effects, own, awaiting)
    for footprint in earlier:
        if shared := _intersect(used.changed, footprint.scanned) | _intersect(used.scanned, footprint.changed):
            fail(f"a transaction and a task that could not wait for it have both used {min(shared)}")
    for other in overtaken:
        other.overtakers = other.overtakers or Footprint()
        other.overtakers.scanned |= used.scanned
        other.overtakers.changed |= used.changed


def _read_counters(server: Server) -> Counters | None:
    """What the run has done to each table so far. None if the database does not count."""
    if not server.has_catalogs:
        return None
    return {(oid, name): tuple(counts) for oid, name, *counts in query(_COUNTERS).rows} or None


def _check_awaited_changes(statement: Statement, effects: Effects, own: History, awaiting: list[History]) -> None:
    for table in sorted(effects.updated):
        key = statement.key if table in statement.effects.updated else None
        for earlier in own.awaited_changes.get(table, ()):
            if not (key and earlier and key[0] == earlier[0] and key[1] != earlier[1]):
                fail(f"a transaction that holds locks in {table} could overwrite another connection's change there")
        for other in awaiting:
            held = other.effects.locked
            if _intersect({table}, held) or ADVISORY_LOCKS in held & (own.effects.locked | effects.locked):
                other.awaited_changes.setdefault(table, set()).add(key)


def _measure(statement: Statement, effects: Effects, before: Counters | None, after: Counters | None) -> Footprint:
    if before is None or after is None:
        return Footprint({ANY_TABLE}, {ANY_TABLE} if effects.may_write else set())
    # A plain INSERT and SET CONSTRAINTS scan other tables only to check foreign keys.
    is_plain_insert = statement.command == "insert" and effects == statement.effects and not statement.sources
    ignores_scans = is_plain_insert or statement.command == "set"
    # A statement that finds no row may count no scan, and neither does TRUNCATE.
    used = Footprint(set(effects.updated), set(effects.updated) if statement.command == "truncate" else set())
    for table, counts in after.items():
        has_scans, has_inserts, has_updates = map(str.__ne__, counts, before.get(table, ("0", "0", "0")))
        if has_updates or (has_scans and not ignores_scans):
            used.scanned.add(table[1])
        if has_inserts or has_updates:
            used.changed.add(table[1])
    return used


def _intersect(first: set[str], second: set[str]) -> set[str]:
    if ANY_TABLE in first:
        return second
    return first if ANY_TABLE in second else first & second
