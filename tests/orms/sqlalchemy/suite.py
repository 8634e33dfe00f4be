"""SQLAlchemy and its PEP 249 connections. Results are compared as `repr`, so that their types count too."""

import asyncio
import inspect
import sys
from collections.abc import Callable
from contextlib import suppress
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from typing import Any
from uuid import UUID

from first_use import IS_HANDLER, check_invisible, forbid_compiling
from generated import run_statements
from jobs import jobs  # noqa: F401
from models import URL, AsyncSession, Customer, Mood, Order, Sample, Session, async_engine, engine
from observers import LaterSession, seen
from psycopg import ClientCursor, sql
from psycopg.rows import dict_row
from sqlalchemy import create_engine, func, select, text, update
from sqlalchemy.dialects.postgresql import Range, insert
from sqlalchemy.exc import DBAPIError, IntegrityError
from sqlalchemy.orm import configure_mappers, joinedload, selectinload
from sqlalchemy.orm.mapper import _all_registries
from sqlalchemy.orm.session import _sessions

cases: dict[str, Callable[[], Any]] = {}
AWKWARD = "'; -- \\ \" %s $1 {é,😀}\n"
CREDITS = select(Customer.name, Customer.credit).order_by(Customer.name)


def case(function: Callable[[], Any]) -> None:
    async def run_async() -> str:
        return repr(await function())

    cases[function.__name__] = run_async if inspect.iscoroutinefunction(function) else lambda: repr(function())


def add_credit(name: str, amount: int) -> Any:
    return update(Customer).where(Customer.name == name).values(credit=Customer.credit + amount)


def describe_error(session: Any, statement: Any) -> list[object]:
    try:
        session.execute(statement)
    except DBAPIError as error:
        fields = "sqlstate severity message_primary message_detail message_hint table_name column_name constraint_name"
        text = str(error.orig) if isinstance(error, IntegrityError) else None
        return [type(error), type(error.orig), text, *(getattr(error.orig.diag, name) for name in fields.split())]
    raise AssertionError(f"{statement} succeeded")


@case
def write() -> None:
    with Session.begin() as session:
        session.get(Customer, 1).credit += 7


@case
async def first_use() -> object:
    check_invisible(seen, Session.class_.__base__)
    assert {it.class_.__module__ for registry in _all_registries() for it in registry.mappers} == {"jobs", "models"}
    assert not (IS_HANDLER and _sessions)
    # This evaluates the strings in a relationship.
    configure_mappers()
    seen.clear()
    with forbid_compiling():
        with LaterSession.begin() as session:
            session.scalars(select(Customer).where(Customer.name == "a")).one().credit += 1
        assert "before_flush" in seen, seen
        async with AsyncSession.begin() as session:
            await session.execute(add_credit("b", 1))
    assert {"before_cursor_execute", "checkout", "load", "before_update", "log"} <= set(seen), seen
    names = "server_version_info default_schema_name default_isolation_level _has_native_hstore".split()
    return [getattr(it.dialect, name) for it in (engine, async_engine) for name in names]


@case
def joins_and_relations() -> object:
    with Session.begin() as session:
        session.add(Customer(name="d", orders=[Order(total=Decimal("1.005")), Order(total=2)]))
        session.delete(session.get(Customer, 1))
    with Session() as session:
        found = [
            session.execute(text("SELECT o.id, c.id FROM orders o JOIN customers c ON c.id = customer_id ORDER BY 1")),
            session.execute(CREDITS.add_columns(func.sum(Order.total)).outerjoin(Order).group_by(Customer.id)),
        ]
        for loader in (joinedload, selectinload):
            session.expunge_all()
            customers = session.scalars(select(Customer).options(loader(Customer.orders)).order_by(Customer.id))
            found.append([(it.name, [order.total for order in it.orders]) for it in customers.unique()])
        return [list(rows) for rows in found]


@case
def column_types() -> object:
    sample = Sample(
        id=1,
        big=-(2**63),
        ratio=0.1 + 0.2,
        amount=Decimal("12345678901234567890.1230"),
        flag=False,
        note=AWKWARD,
        data=bytes(range(256)),
        key=UUID(int=7),
        day=date(1, 2, 3),
        clock=time(23, 59, 59, 999999),
        local=datetime(2030, 1, 2, 3, 4, 5, 6),
        instant=datetime.fromisoformat("2030-06-01T12:00:00.5+05:30"),
        span=timedelta(days=-3, microseconds=1),
        document={"a": [1, None, AWKWARD]},
        tags=[AWKWARD, None, "NULL", ""],
        grid=[[1, 2], [70000, None]],
        mood=Mood.busy,
        address="2001:db8::1/64",
        words=func.to_tsvector("english", "The quick foxes"),
        seats=Range(1, 5, bounds="[]"),
        attributes={AWKWARD: None, "b": AWKWARD},
    )
    with Session.begin() as session:
        session.add_all([sample, Sample(id=2), Sample(id=3, ratio=float("-inf"), amount=Decimal("NaN"), tags=[])])
        matches = select(Sample.document["a"][2]).where(Sample.tags.contains([""]), Sample.seats.contains(3))
        found = session.scalars(matches).all()
        return found, [tuple(row) for row in session.execute(select(Sample.__table__).order_by(Sample.id))]


def dates_and_decimals() -> object:
    values = {
        "day": date(2030, 3, 4),
        "clock": time(5, 6, 7),
        "local": datetime(2030, 3, 4, 5, 6, 7),
        "instant": datetime(2030, 3, 4, 1, 0, 0, 500, UTC),
        "amount": Decimal("1234.50"),
    }
    with Session.begin() as session:
        session.add(Sample(id=1, **values))
    with Session() as session:
        sample = session.scalars(select(Sample).filter_by(**values)).one()
        return [str(getattr(sample, name)) for name in values]


def date_style_in_the_options() -> object:
    with create_engine(URL, connect_args={"options": "-c datestyle=SQL,European"}).connect() as connection:
        return [str(it) for it in connection.execute(text("SELECT '2030-03-04'::date, '2030-03-04'::date::text")).one()]


cases |= {"dates_and_decimals": dates_and_decimals, "date_style_in_the_options": date_style_in_the_options}


@case
def timeouts_in_the_options() -> object:
    with create_engine(URL, connect_args={"options": "-c statement_timeout=500"}).connect() as connection:
        return describe_error(connection, text("SELECT pg_sleep(30)"))


@case
def inserts_share_a_transaction_id() -> object:
    with engine.begin() as connection:
        for _ in range(100):
            connection.execute(text("INSERT INTO counters (value) VALUES (7)"))
        return connection.scalar(text("SELECT count(DISTINCT xmin::text) FROM counters WHERE value = 7"))


@case
def a_caught_limit() -> None:
    with suppress(DBAPIError), Session.begin() as session:
        session.execute(text("SELECT generate_series(1, 100000)"))


@case
def another_server() -> None:
    if sys.platform == "wasi":
        with suppress(DBAPIError), create_engine("postgresql://reports.invalid/sqlalchemy").begin() as connection:
            connection.execute(text("DELETE FROM orders"))


@case
def bulk_statements() -> object:
    with Session.begin() as session:
        ids = session.scalars(insert(Customer).returning(Customer.id), [{"name": f"n{n}"} for n in range(5)]).all()
        session.execute(update(Customer), [{"id": key, "credit": key} for key in ids])
        session.execute(insert(Customer).values(name="a").on_conflict_do_update(None, ["name"], set_={"credit": 9}))
        missed = session.execute(add_credit("missing", 1)).rowcount
        return ids, missed, list(session.execute(CREDITS.execution_options(yield_per=3)).partitions())


@case
def nested_transactions() -> object:
    with Session.begin() as session:
        session.execute(add_credit("a", 1))
        with suppress(IntegrityError), session.begin_nested():
            with session.begin_nested():
                session.execute(add_credit("b", 2))
            session.add(Customer(name="a"))
        with session.begin_nested():
            session.execute(add_credit("c", 4))
    with suppress(KeyError), Session.begin() as session:
        session.execute(add_credit("a", 8))
        raise KeyError
    with Session() as session:
        return session.execute(CREDITS).all()


@case
def failed_transactions() -> object:
    errors = []
    for statement in (
        insert(Customer).values(name="a"),
        insert(Customer).values(name=None),
        insert(Order).values(customer_id=9),
        add_credit("c", -1),
        text("SELECT nme FROM customers"),
    ):
        with Session() as session:
            session.execute(add_credit("a", 1))
            errors += [describe_error(session, statement), describe_error(session, CREDITS)]
            session.commit()
        with Session.begin() as session:
            session.add(Customer(name=f"error {len(errors)}"))
    with engine.connect().execution_options(postgresql_readonly=True) as connection:
        return errors, describe_error(connection, add_credit("a", 1))


@case
def an_error_is_recorded_on_a_second_connection() -> None:
    with Session() as session:
        session.execute(add_credit("a", 1))
        describe_error(session, add_credit("c", -1))
        with Session.begin() as other:
            other.add(Customer(name="error"))


@case
def overlapping_sessions() -> object:
    with Session() as reader, Session() as first, Session() as second:
        reader.execute(CREDITS)
        with Session.begin() as session:
            session.add(Customer(name="d"))
        reader.rollback()
        first.execute(add_credit("a", 1))
        second.execute(add_credit("b", 2))
        first.execute(add_credit("c", 4))
        second.commit()
        first.rollback()
        return reader.execute(CREDITS).all()


@case
def generated_transactions() -> object:
    with engine.execution_options(isolation_level="AUTOCOMMIT").connect() as connection:
        return run_statements(connection.connection.driver_connection, seed=1, count=150)


@case
def settings_and_locks() -> object:
    tenant = select(func.current_setting("app.tenant", True))
    with Session() as session:
        session.execute(select(func.set_config("app.tenant", AWKWARD, True), func.pg_advisory_xact_lock(7)))
        inside = session.scalar(tenant)
        session.commit()
        # A connection that has never had the setting gives null, and others give empty text.
        return inside, session.scalar(tenant) or None, session.scalar(select(func.pg_try_advisory_xact_lock(7)))


@case
def effects_of_functions() -> object:
    with Session() as session:
        session.execute(text("SELECT * FROM counting"))
        session.rollback()
        session.execute(select(func.run("SET LOCAL app.tenant = 'a'")))
        session.commit()
        tenant = session.scalar(select(func.current_setting("app.tenant")))
    with engine.connect().execution_options(postgresql_readonly=True) as connection:
        return tenant, describe_error(connection, text("SELECT * FROM counting"))


@case
def deferred_constraints() -> object:
    outcomes = []
    for rows in (["1, 9, 1"], ["1, 2, 1", "2, 1, 2"], ["3, 4, 3", "4, 3, 4"], ["5, 1, 1"], ["6, 9, 6"]):
        try:
            with Session.begin() as session:
                for row in rows:
                    outcomes.append(session.scalar(text(f"INSERT INTO nodes VALUES ({row}) RETURNING id")))
        except IntegrityError as error:
            outcomes.append(str(error.orig))
    return outcomes


@case
def cursors() -> object:
    values = [1, 2**70, 1.5, True, None, AWKWARD, b"\0'\\", [1, 2**40], timedelta(1), datetime(2030, 1, 1, tzinfo=UTC)]
    statement = "SELECT " + ", ".join(["%s"] * len(values))
    with engine.connect() as pooled:
        connection = pooled.connection.driver_connection
        cursor = connection.cursor(row_factory=dict_row)
        cursor.execute(sql.SQL("SELECT total AS {} FROM orders ORDER BY id").format(sql.Identifier('a";b')))
        return [
            repr(cursor.description),
            [cursor.rowcount, cursor.fetchone(), cursor.fetchmany(5), cursor.fetchone()],
            list(cursor.stream("/* ; /* ; */ ' */ SELECT $a$;'$a$ AS a, E'\\';' AS b FROM orders; -- ;")),
            connection.execute(statement, values).fetchall(),
            connection.execute("SELECT %b, %b, %b", [7, AWKWARD, date(2030, 3, 4)]).fetchall(),
            ClientCursor(connection).execute(statement, values).fetchall(),
            connection.execute("SELECT " + sql.quote(b"\0'\\") + ", " + sql.quote(AWKWARD)).fetchall(),
        ]


@case
async def async_session() -> object:
    async with AsyncSession.begin() as session:
        session.add(Customer(name="d", orders=[Order(total=3)]))
        with suppress(IntegrityError):
            async with session.begin_nested():
                session.add(Customer(name="a"))
        customer = await session.get(Customer, 2)
        totals = [order.total for order in await customer.awaitable_attrs.orders]
        return totals, [row async for row in await session.stream(CREDITS)]


@case
async def an_asyncio_timeout_cancels_a_statement() -> object:
    with suppress(TimeoutError):
        async with AsyncSession.begin() as session:
            await session.execute(add_credit("a", 1))
            await asyncio.wait_for(session.execute(text("SELECT pg_sleep(3600)")), 0.2)
        raise AssertionError("the statement has completed")
    async with asyncio.timeout(3600), AsyncSession.begin() as session:
        await session.execute(add_credit("b", 1))
        return (await session.execute(CREDITS)).all()


@case
async def concurrent_tasks() -> object:
    async def deposit(amount: int) -> None:
        async with AsyncSession.begin() as session:
            await session.execute(CREDITS)
            await asyncio.sleep(0)
            customer = await session.get(Customer, 1, with_for_update=True)
            await asyncio.sleep(0)
            customer.credit += amount
            await session.flush()
            await asyncio.sleep(0)
            if amount == 2:
                raise KeyError(amount)

    return await asyncio.gather(*map(deposit, (1, 2, 4, 8)), return_exceptions=True)


@case
async def transaction_continues_after_a_task() -> None:
    async def record() -> None:
        async with AsyncSession.begin() as session:
            session.add(Sample(id=1))

    async with AsyncSession.begin() as session:
        await session.execute(add_credit("a", 1))
        await asyncio.create_task(record())
        await session.execute(add_credit("a", 2))


@case
async def transaction_awaits_other_tasks() -> None:
    has_written = asyncio.Event()

    async def deposit(name: str) -> None:
        await has_written.wait()
        async with AsyncSession.begin() as session:
            await session.execute(add_credit(name, 1))

    earlier = asyncio.create_task(deposit("b"))
    async with asyncio.timeout(3600), AsyncSession() as session:
        await session.execute(add_credit("a", 1))
        has_written.set()
        await asyncio.gather(earlier, deposit("c"))
