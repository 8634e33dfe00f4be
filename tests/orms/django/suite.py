"""Django's ORM. Results are compared as `repr`, so that their types count too."""

import os
from collections.abc import Callable
from contextlib import suppress
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from typing import Any
from uuid import UUID

import django
from django.contrib.postgres.aggregates import ArrayAgg
from django.contrib.postgres.search import SearchQuery, SearchVector
from django.db import DatabaseError, IntegrityError, connection, connections, transaction
from django.db.models import Count, F, Model, Sum, Value
from django.db.models.functions import TruncDay
from first_use import check_invisible, forbid_compiling

os.environ["DJANGO_SETTINGS_MODULE"] = "shop.settings"
django.setup()

from jobs import jobs  # noqa: E402, F401
from shop import tracing  # noqa: E402, F401
from shop.models import Customer, Order, Sample  # noqa: E402
from shop.observers import seen  # noqa: E402

cases: dict[str, Callable[[], Any]] = {}
AWKWARD = "'; -- \\ \" %s $1 {é,😀}\n"
INSTANT = datetime.fromisoformat("2030-06-01T04:00:00.5+05:30")


def case(function: Callable[[], Any]) -> None:
    cases[function.__name__] = lambda: repr(function())


def add_credit(name: str, amount: int, alias: str = "default") -> int:
    return Customer.objects.using(alias).filter(name=name).update(credit=F("credit") + amount)


def describe_error(action: Callable[[], object]) -> list[object]:
    try:
        action()
    except DatabaseError as error:
        return [type(error), type(error.__cause__), str(error)]
    raise AssertionError("the action succeeded")


@case
@transaction.atomic
def write() -> None:
    customer = Customer.objects.select_for_update().get(name="a")
    customer.credit += 7
    customer.save()


@case
def first_use() -> object:
    check_invisible(seen, Model)
    assert "sprag" not in django.apps.apps.all_models
    seen.clear()
    with forbid_compiling(), transaction.atomic():
        Customer.objects.get(name="a").save()
    assert {"router", "saved"} <= set(seen), seen
    return [connection.pg_version, connection.connection.info.parameter_status("TimeZone"), list(connections)]


@case
def joins_and_relations() -> object:
    Customer.objects.create(name="d").orders.create(total=Decimal("1.01")).watchers.set([1, 3])
    orders = Order.objects.select_related("customer").prefetch_related("watchers")
    totals = Customer.objects.annotate(Count("orders"), Sum("orders__total")).order_by("name")
    return [
        [(order.id, order.customer.id, order.total, [it.name for it in order.watchers.all()]) for order in orders],
        list(totals.values_list()),
        Customer.objects.aggregate(names=ArrayAgg("name", order_by="-name")),
        sorted(Customer.objects.get(name="a").delete()[1].items()),
    ]


@case
def column_types() -> object:
    Sample.objects.create()
    Sample.objects.create(
        big=-(2**63),
        ratio=0.1 + 0.2,
        flag=False,
        note=AWKWARD,
        data=bytes(range(256)),
        key=UUID(int=7),
        day=date(1, 2, 3),
        clock=time(23, 59, 59, 999999),
        instant=INSTANT,
        span=timedelta(days=-3, microseconds=1),
        document={"a": [1, None, AWKWARD]},
        address="2001:db8::1",
        tags=[AWKWARD, None, "NULL", ""],
        attributes={AWKWARD: None, "b": AWKWARD},
        seats=(1, 5),
        period=(INSTANT, None),
        words=SearchVector(Value("The quick foxes"), config="english"),
    )
    matches = Sample.objects.filter(
        note__icontains=AWKWARD,
        document__a__0=1,
        tags__overlap=[""],
        attributes__b=AWKWARD,
        seats__contains=3,
        words=SearchQuery("fox", config="english"),
    )
    return list(Sample.objects.order_by("id").values()), matches.get().id


@case
def time_zones() -> object:
    Sample.objects.create(instant=INSTANT)
    found = []
    for alias in ("tokyo", "default"):
        found.append(Sample.objects.using(alias).values_list("instant", TruncDay("instant")).get())
        with connections[alias].cursor() as cursor:
            cursor.execute("SELECT instant::date FROM shop_sample")
            found.append(cursor.fetchone())
    return found


def dates_and_decimals() -> object:
    values = {"day": date(2030, 3, 4), "clock": time(5, 6, 7), "instant": INSTANT}
    Sample.objects.create(**values)
    row = Sample.objects.filter(**values).values_list(*values, TruncDay("instant")).get()
    return [*map(str, row), str(Order.objects.aggregate(sum=Sum("total"))["sum"])]


cases["dates_and_decimals"] = dates_and_decimals


@case
def bulk_statements() -> object:
    customers = Customer.objects.bulk_create(Customer(name=f"n{n}") for n in range(5))
    for customer in customers:
        customer.credit = customer.id
    changed = Customer.objects.bulk_update(customers, ["credit"])
    with connection.cursor() as cursor:
        cursor.executemany("DELETE FROM shop_customer WHERE name = %s", [["n0"], ["n1"], ["missing"]])
        return changed, cursor.rowcount, list(Customer.objects.values_list().iterator(chunk_size=2))


@case
@transaction.atomic
def get_or_create() -> object:
    return [
        Customer.objects.get_or_create(name="a"),
        Customer.objects.get_or_create(name="d"),
        describe_error(lambda: Customer.objects.get_or_create(name="a", credit=1)),
        Customer.objects.update_or_create(name="b", defaults={"credit": 3}),
    ]


@case
def nested_transactions() -> object:
    events = []
    with transaction.atomic(durable=True):
        add_credit("a", 1)
        transaction.on_commit(lambda: events.append(add_credit("c", 16)))
        with suppress(IntegrityError), transaction.atomic():
            with transaction.atomic():
                add_credit("b", 2)
                transaction.on_commit(lambda: events.append("inner"))
            Customer.objects.create(name="a")
        events.append("before the commit")
    with suppress(KeyError), transaction.atomic():
        add_credit("a", 8)
        transaction.on_commit(lambda: events.append("rolled back"))
        raise KeyError
    return events


@case
def failed_transactions() -> object:
    errors = [describe_error(lambda: add_credit("c", -1))]
    with transaction.atomic():
        add_credit("a", 1)
        errors += [describe_error(lambda: Customer.objects.create(name="a")), describe_error(Customer.objects.count)]
    with transaction.atomic(), connection.cursor() as cursor:
        add_credit("a", 2)
        errors += [describe_error(lambda: cursor.execute("SELECT 1 / 0")), describe_error(Customer.objects.count)]
    return errors, add_credit("b", 4)


@case
def deferred_constraints() -> object:
    with transaction.atomic():
        Order.objects.create(customer_id=9, total=1)
        error = describe_error(connection.check_constraints)
    with transaction.atomic():
        Order.objects.create(customer_id=9, total=2)
        Customer.objects.create(id=9, name="d")
    return error


@case
def failed_commits() -> object:
    events = []

    @transaction.atomic
    def create_order() -> None:
        add_credit("a", 1)
        transaction.on_commit(lambda: events.append("committed"))
        events.append(Order.objects.create(customer_id=9, total=1).id)

    errors = [describe_error(create_order), describe_error(lambda: Order.objects.create(customer_id=9, total=2))]
    with transaction.atomic():
        create_order()
        Customer.objects.create(id=9, name="d")
    return errors, events


@case
def writes_inside_a_reading_transaction() -> object:
    with transaction.atomic("audit"):
        for customer in Customer.objects.using("audit").iterator():
            Order.objects.create(customer_id=customer.id, total=Order.objects.using("audit").count())
        transaction.set_rollback(True, "audit")
        return describe_error(lambda: Order.objects.create(customer_id=9, total=2))


@case
def overlapping_transactions() -> object:
    with transaction.atomic():
        add_credit("a", 1)
        add_credit("b", 2, "audit")
        with transaction.atomic("audit"):
            add_credit("c", 4, "audit")
            add_credit("a", 8)
        transaction.set_rollback(True)
    return list(Customer.objects.values_list())


async def async_queries() -> object:
    await Customer.objects.aget_or_create(name="d")
    return [customer.name async for customer in Customer.objects.all()]


cases["async_queries"] = async_queries
