"""The messages of Django's transactions, on the test host with a real database."""

import os
from collections.abc import Callable
from contextlib import suppress
from functools import partial

import django
import pytest
import sprag
from django.conf import settings
from django.db import DatabaseError, IntegrityError, connections, transaction
from sprag.testing import RunResult, TestHost

STORE = {"ENGINE": "sprag.django"}
settings.configure(
    DATABASES={"default": STORE, "reports": STORE | {"HOST": "reports.invalid", "NAME": "django"}},
    DEFAULT_AUTO_FIELD="django.db.models.AutoField",
    INSTALLED_APPS=["shop"],
)
django.setup()

from shop.models import Customer, Order  # noqa: E402

publish = partial(sprag.publish, "out", "Imported")


def deliver(code: Callable[[], None]) -> RunResult:
    sprag.on("Event")(lambda _: code())
    try:
        return TestHost(sprag, database=os.environ["DATABASE_URL"]).deliver("Event")
    finally:
        connections.close_all()


def fail_in_a_statement(line: int) -> None:
    publish(json=line)
    Customer.objects.filter(name="a").update(credit=-1 if line == 1 else 1)


def fail_before_a_statement(line: int) -> None:
    publish(json=line)
    transaction.set_rollback(line == 1)


def fail_in_the_commit(line: int) -> None:
    Order.objects.create(customer_id=9 if line == 1 else 1, total=1)
    publish(json=line)


def publish_on_commit(line: int) -> None:
    transaction.on_commit(lambda: publish(json=line))
    transaction.set_rollback(line == 1)


def import_lines(work: Callable[[int], None]) -> None:
    for line in range(3):
        with suppress(IntegrityError), transaction.atomic():
            work(line)


@pytest.mark.parametrize("work", [fail_in_a_statement, fail_before_a_statement, fail_in_the_commit, publish_on_commit])
def test_a_failed_transaction_sends_no_message(work: Callable[[int], None]) -> None:
    assert [message.json() for message in deliver(partial(import_lines, work)).published] == [0, 2]


@pytest.mark.parametrize("work", [fail_in_a_statement, fail_before_a_statement, publish_on_commit])
def test_a_failed_savepoint_sends_no_message(work: Callable[[int], None]) -> None:
    run = deliver(transaction.atomic(lambda: import_lines(work)))
    assert [message.json() for message in run.published] == [0, 2]


def test_another_server_fails_the_run_even_if_caught() -> None:
    def code() -> None:
        with suppress(DatabaseError):
            Order.objects.using("reports").all().delete()

    run = deliver(code)
    assert (run.kind, "reports.invalid:5432/django" in run.text) == ("sql-refused", True)
