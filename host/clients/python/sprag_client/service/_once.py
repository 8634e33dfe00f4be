"""Runs a job in one transaction with its marker."""

import hashlib
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from ._database import Database, Parameters, Transaction
from ._driver_errors import has_state, is_lock_timeout
from ._effects import Effects
from ._event import Event
from ._failures import (
    failed,
    is_temporary,
    locked,
    once_aborted,
    once_conflict,
    once_refused,
    transaction_ended,
    transient,
)
from ._tables import LatePurge, has_tables
from ._text import split_object

_UNDEFINED_TABLE = "42P01"
_FIND_SCHEMA = "SELECT text(regnamespace(relnamespace)) FROM pg_class WHERE oid = to_regclass('sprag_markers')"


@dataclass
class Marker:
    """What a delivery knows about its marker."""

    is_found: bool = False
    """An earlier delivery has committed it."""
    is_written: bool = False
    """This delivery has committed it, may have done so, or has left the commit to the application."""
    late_purge: LatePurge | None = None
    """A purge that must wait for its commit."""


def run_once(
    database: Database,
    event: Event,
    marker: Marker,
    job: Callable[[Transaction], Effects],
    find_problem: Callable[[Effects], str | None],
    purge: Callable[[Transaction], LatePurge | None],
) -> Effects:
    """Returns the effects of the job, or those that its earlier run has stored."""
    parameters = _to_parameters(event)
    state = None
    try:
        with database._take_turn(), database._transaction() as transaction:
            state = _begin(transaction, parameters)
            if state == "stale":
                raise transient("a later delivery of this session has committed, so this one must not")
            if state == "repeat":
                return _read_outcome(transaction, event, marker)
            with transaction.guard():
                effects = job(transaction)
            _finish(transaction, {**parameters, "outcome": effects.to_outcome(event.digest)})
            if work := transaction.find_deferred_work():
                raise once_refused(
                    f"it has deferred work until after the commit, which a repeat would skip: {work}. Publish a "
                    "message inside the job instead, and do that work in its handler"
                )
            if problem := find_problem(effects):
                raise once_refused(problem)
            # Last, so that the locks on old fences are not held while the job runs.
            marker.late_purge = purge(transaction)
            marker.is_written = True
            return effects
    except Exception as error:
        if state is None and is_lock_timeout(error):
            raise locked("another transaction has locked this message's marker or its session's fence") from error
        # A deferred constraint fails before the commit takes effect, but an ORM's commit hook fails after it.
        marker.is_written = marker.is_written and _may_have_marker(database, parameters)
        raise


def _may_have_marker(database: Database, parameters: Parameters) -> bool:
    try:
        with database._transaction() as transaction:
            return bool(transaction.run("read", parameters))
    except Exception:
        # The caller raises the commit's own error.
        return True


def prepare_commit_check(database: Database, event: Event, late_purge: LatePurge | None) -> Callable[[], None]:
    """Returns a function that raises unless the application has committed the joined transaction, and then purges."""
    with database._transaction() as transaction:
        # Another connection may have another search path.
        schema = "main" if transaction.dialect == "sqlite" else transaction.execute(_FIND_SCHEMA, {})[0][0]
        begin = database._detach()

    @contextmanager
    def begin_in_schema() -> Iterator[Transaction]:
        with begin() as transaction:
            transaction.execute(f"SET LOCAL search_path = {schema}", {})
            yield transaction

    def check_commit() -> None:
        with begin() as transaction:
            statement = f"SELECT 1 FROM {schema}.sprag_markers WHERE marker = :marker"
            rows = transaction.execute(statement, {"marker": event.key})
        if not rows:
            raise once_aborted(
                "the transaction that once joined did not commit. Commit it before the handler returns, and put a "
                "statement whose error you catch in a savepoint",
            )
        if late_purge:
            late_purge(begin_in_schema)

    return check_commit


def _to_parameters(event: Event) -> Parameters:
    fence = session = None
    if event.session is not None:
        fence = hashlib.sha256(f"{event.endpoint}\n{event.session}".encode()).hexdigest()
        session = event.session.replace("\0", "")
    return {"marker": event.key, "fence": fence, "session": session, "dispatched": event.dispatched}


def _begin(transaction: Transaction, parameters: Parameters) -> str:
    is_sqlite = transaction.dialect == "sqlite"
    try:
        return _begin_sqlite(transaction, parameters) if is_sqlite else transaction.run("begin", parameters)[0][0]
    except Exception as error:
        # SQLite has no error code for a missing table.
        if has_state(error, _UNDEFINED_TABLE) or (
            is_sqlite and not is_temporary(error) and not has_tables(transaction)
        ):
            raise failed(
                "once-setup",
                "the table sprag_markers or sprag_fences is missing. Call create_tables(database) at startup, "
                "or put the SQL of schema(dialect) in a migration",
            ) from error
        raise


def _begin_sqlite(transaction: Transaction, parameters: Parameters) -> str:
    with transaction.limit_sqlite_wait():
        if not transaction.run("mark", parameters):
            return "repeat"
        return "new" if parameters["fence"] is None or transaction.run("fence", parameters) else "stale"


def _read_outcome(transaction: Transaction, event: Event, marker: Marker) -> Effects:
    rows = transaction.run("read", {"marker": event.key})
    if not rows:
        raise transient("the marker was deleted while this delivery read it")
    outcome = rows[0][0]
    members = split_object(outcome or "{}")
    # The markers of release 0.6.0 have no digest.
    if members.get("digest") not in (None, f'"{event.digest}"'):
        raise once_conflict()
    marker.is_found = True
    if outcome is None:
        raise failed(
            "once-incomplete",
            "an earlier run of the job committed by itself and did not finish, so it may be partly applied. Remove "
            "the job's own commit and check its data. Then skip the message, or resubmit it after "
            f"DELETE FROM sprag_markers WHERE marker = '{event.key}'",
        )
    return Effects.from_outcome(members)


def _finish(transaction: Transaction, parameters: Parameters) -> None:
    try:
        rows = transaction.run("finish", parameters)
    except Exception as error:
        if is_temporary(error):
            raise
        raise transaction_ended() from error
    if not rows:
        raise transaction_ended()
