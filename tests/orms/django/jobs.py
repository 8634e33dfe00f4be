"""The jobs of harness/concurrency.py. None of them takes a lock."""

from collections.abc import Callable

from django.db import transaction
from shop.models import Bill, Card, Entry, Payment, Series, Shipment

Send = Callable[[dict[str, object]], None]


def pay(key: int, _send: Send) -> None:
    bill = Bill.objects.get(pk=key)
    bill.paid += 1
    bill.save()


@transaction.atomic
def collect(key: int, _send: Send) -> None:
    bill = Bill.objects.select_related("payer").get(payer=key)
    bill.paid += 1
    bill.save(update_fields=["paid"])


def redeem(key: int, send: Send) -> None:
    card = Card.objects.select_related("payer").get(pk=key)
    if not card.used:
        send({"payee": card.payer.name})
        card.used = True
        card.save()


@transaction.atomic
def invoice(key: int, send: Send) -> None:
    series = Series.objects.get(pk=key)
    send({"number": series.number})
    series.number += 1
    series.save()


def confirm(key: int, _send: Send) -> None:
    payment = Payment.objects.get(pk=key)
    payment.paid = True
    payment.save()
    if Payment.objects.filter(order_id=payment.order_id, paid=False).count() == 0:
        Shipment.objects.create(order_id=payment.order_id)


def book(key: int, _send: Send) -> None:
    last = Entry.objects.filter(payer_id=key).last()
    Entry.objects.create(payer_id=key, balance=(last.balance if last else 0) + 1)


jobs = {job.__name__: job for job in (pay, collect, redeem, invoice, confirm, book)}
