"""The jobs of harness/concurrency.py. None of them takes a lock."""

from collections.abc import Callable

from models import Session
from sqlalchemy import ForeignKey, func, select
from sqlalchemy.orm import DeclarativeBase, Mapped, joinedload, mapped_column, relationship

Send = Callable[[dict[str, object]], None]


class Base(DeclarativeBase):
    id: Mapped[int] = mapped_column(primary_key=True)


class Payer(Base):
    __tablename__ = "payers"
    name: Mapped[str]
    bills: Mapped[list["Bill"]] = relationship()


class Bill(Base):
    __tablename__ = "bills"
    payer_id: Mapped[int] = mapped_column(ForeignKey("payers.id"))
    paid: Mapped[int]


class Card(Base):
    __tablename__ = "cards"
    payer_id: Mapped[int] = mapped_column(ForeignKey("payers.id"))
    payer: Mapped[Payer] = relationship(lazy="joined")
    used: Mapped[bool]


class Series(Base):
    __tablename__ = "series"
    number: Mapped[int]


class Payment(Base):
    __tablename__ = "payments"
    order_id: Mapped[int]
    paid: Mapped[bool]


class Shipment(Base):
    __tablename__ = "shipments"
    order_id: Mapped[int]


class Entry(Base):
    __tablename__ = "entries"
    payer_id: Mapped[int]
    balance: Mapped[int]


def pay(key: int, _send: Send) -> None:
    with Session.begin() as session:
        session.get_one(Bill, key).paid += 1


def pay_in_two_sessions(key: int, _send: Send) -> None:
    with Session() as session:
        bill = session.get_one(Bill, key)
    bill.paid += 1
    with Session.begin() as session:
        session.add(bill)


def collect(key: int, _send: Send) -> None:
    with Session.begin() as session:
        session.get_one(Payer, key, options=[joinedload(Payer.bills)]).bills[0].paid += 1


def redeem(key: int, send: Send) -> None:
    with Session.begin() as session:
        card = session.get_one(Card, key)
        if not card.used:
            send({"payee": card.payer.name})
            card.used = True


def invoice(key: int, send: Send) -> None:
    with Session() as session:
        series = session.get_one(Series, key)
        send({"number": series.number})
        series.number += 1
        session.commit()


def confirm(key: int, _send: Send) -> None:
    with Session() as session:
        payment = session.get_one(Payment, key)
        payment.paid = True
        session.commit()
        if session.scalar(select(func.count()).where(Payment.order_id == payment.order_id, ~Payment.paid)) == 0:
            session.add(Shipment(order_id=payment.order_id))
            session.commit()


def book(key: int, _send: Send) -> None:
    with Session.begin() as session:
        last = session.scalar(select(Entry).filter_by(payer_id=key).order_by(Entry.id.desc()).limit(1))
        session.add(Entry(payer_id=key, balance=(last.balance if last else 0) + 1))


jobs = {job.__name__: job for job in (pay, pay_in_two_sessions, collect, redeem, invoice, confirm, book)}
