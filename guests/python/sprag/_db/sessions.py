"""Follows SQLAlchemy's transactions, which begin before their first statement, and end in ROLLBACK when they close."""

from collections.abc import Callable
from functools import cache, partial, wraps
from importlib import import_module
from typing import Any
from weakref import WeakKeyDictionary, ref

from sqlalchemy import event
from sqlalchemy.engine import Connection, NestedTransaction, RootTransaction, Transaction
from sqlalchemy.orm import InstanceState, Session, SessionTransaction, SessionTransactionOrigin

from .._net import traffic
from . import deadlines, transactions
from .backend import Backend
from .effect_scopes import EffectScope
from .libpq import PGconn, can_suspend

#: The methods that send a statement only if their connection has the open transaction.
_ENDING_METHODS = ("close", "rollback", "reset", "invalidate", "dispose")

_scopes: WeakKeyDictionary[SessionTransaction, EffectScope] = WeakKeyDictionary()


def get_backend(dbapi_connection: Any) -> Backend | None:
    """None for the connection of another driver."""
    pgconn = getattr(getattr(dbapi_connection, "driver_connection", dbapi_connection), "pgconn", None)
    return pgconn.backend if isinstance(pgconn, PGconn) else None


@cache
def install() -> None:
    listen(Session)
    # No event tells a close from a rollback, or precedes the removal of a closing session's objects.
    _call_before(Session, "_close_impl", _close_session)
    _call_before(RootTransaction, "_do_rollback", _roll_back_connection)


def listen(cls: type[Session]) -> None:
    event.listen(cls, "after_transaction_create", _open_scope, insert=True)
    event.listen(cls, "after_begin", _share_scope, insert=True)
    event.listen(cls, "before_attach", lambda session, _: _resume_scope(session), insert=True)
    event.listen(cls, "do_orm_execute", _note_query, insert=True)
    event.listen(cls, "after_rollback", _roll_back_session, insert=True)
    event.listen(cls, "after_transaction_end", _release_scope, insert=True)


@cache
def make_tasks_take_turns() -> None:
    """A task cannot wait once it is inside SQLAlchemy's synchronous code, so it takes its turn before that."""
    for name in ("engine", "result", "session"):
        module: Any = import_module(f"sqlalchemy.ext.asyncio.{name}")
        module.greenlet_spawn = partial(_spawn_in_turn, module.greenlet_spawn, name == "result")


def _call_before(cls: type, name: str, hook: Callable[[Any], None]) -> None:
    method = getattr(cls, name)

    @wraps(method)
    def call(self: Any, *arguments: Any, **options: Any) -> Any:
        hook(self)
        return method(self, *arguments, **options)

    setattr(cls, name, call)


def _open_scope(session: Session, transaction: SessionTransaction) -> None:
    if traffic.current() and (transaction.nested or transaction.parent is None):
        is_explicit = transaction.origin is SessionTransactionOrigin.BEGIN
        scope = _scopes[transaction] = EffectScope(transactions.current(), holds_turn=is_explicit)
        scope.change_checks.append(partial(_has_pending_changes, ref(session)))
        if transaction.parent and (outer := _scopes.get(transaction.parent)):
            outer.has_only_reloaded = False


def _resume_scope(session: Session) -> None:
    """A long-lived session stays in its transaction after the end of a run has closed that."""
    transaction = session.get_transaction()
    if transaction is None or not traffic.current():
        return
    if transaction not in _scopes or not _scopes[transaction].is_from(transactions.find()):
        _open_scope(session, transaction)
        for connection in {entry[0] for entry in transaction._connections.values()}:
            _share_scope(session, transaction, connection)


def _has_pending_changes(reference: "ref[Session]") -> bool:
    session = reference()
    return session is not None and bool(session.new or session.deleted or any(map(session.is_modified, session.dirty)))


def _share_scope(session: Session, transaction: SessionTransaction, connection: Connection) -> None:
    backend = get_backend(connection.connection)
    scope = _scopes.get(transaction)
    if not (backend and scope and scope.is_open):
        return
    if connection.connection.driver_connection.autocommit:
        scope.release()
    elif transaction.parent is None:
        _, joined, is_ended_by_session, is_own_connection = transaction._connections[connection]
        if is_own_connection:
            backend.use_scope(scope)
        # A connection that the program has bound keeps its own scope, which can start earlier and end later.
        elif is_ended_by_session and isinstance(joined, NestedTransaction):
            backend.use_savepoint_scope(scope)
        elif is_ended_by_session:
            scope.change_checks.append(backend.has_changes)


def _note_query(state: Any) -> None:
    """After a commit, reading `invoice.id` begins a transaction. A message about that invoice is not part of it."""
    is_lock = getattr(state.statement, "_for_update_arg", None) is not None
    is_reload = state.is_select and (state.is_column_load or state.is_relationship_load) and not is_lock
    if not traffic.current() or (is_reload and state.session.in_transaction()):
        return
    _resume_scope(state.session)
    if scope := _scopes.get(state.session._autobegin_t()):
        scope.has_only_reloaded = is_reload


def _roll_back_session(session: Session) -> None:
    transaction = session.get_nested_transaction() or session.get_transaction()
    if transaction and (scope := _scopes.get(transaction)):
        scope.roll_back()
        scope.release()


def _release_scope(_session: Session, transaction: SessionTransaction) -> None:
    if scope := _scopes.pop(transaction, None):
        scope.release()


def _close_session(session: Session) -> None:
    if (transaction := session.get_transaction()) and (scope := _scopes.get(transaction)):
        scope.close()


def _roll_back_connection(transaction: RootTransaction) -> None:
    if transaction.is_active and (backend := get_backend(transaction.connection._dbapi_connection)):
        backend.end_scope(commit=False)


async def _spawn_in_turn(spawn: Any, is_fetch: bool, function: Any, /, *arguments: Any, **options: Any) -> Any:
    if coordinator := transactions.find():
        is_ending = getattr(function, "__name__", "") in _ENDING_METHODS
        subjects = [getattr(function, "__self__", None), *arguments[:1]]
        if not (is_fetch or is_ending or any(map(_has_transaction, subjects))):
            await coordinator.wait_for_turn()
    token = can_suspend.set(False)
    try:
        return await spawn(function, *arguments, **options)
    except deadlines.Expired as expired:
        deadline = expired.deadline
    finally:
        can_suspend.reset(token)
    await deadline.cancel_task()


def _has_transaction(subject: Any) -> bool:
    """Whether this session, connection or mapped object uses the run's open transaction."""
    if isinstance(state := getattr(subject, "_sa_instance_state", None), InstanceState):
        subject = state.session
    if isinstance(subject, SessionTransaction):
        subject = subject.session
    if isinstance(subject, Session):
        transaction = subject.get_transaction()
        return any(map(_has_transaction, [subject.bind, *(transaction._connections if transaction else ())]))
    if isinstance(subject, Transaction):
        subject = subject.connection
    backend = get_backend(subject._dbapi_connection) if isinstance(subject, Connection) else None
    return bool(backend and backend.transaction)
