"""A billing application that keeps invoices in its own SQLite database, and receives its messages from Sprag."""

import sqlite3
from contextlib import closing
from dataclasses import dataclass

from sprag_client.service import Delivery, Service, create_tables, failed
from sprag_client.service.dbapi import Sqlite

DATABASE = "billing.db"
SCHEMA = """
CREATE TABLE IF NOT EXISTS invoices (
    number integer PRIMARY KEY,
    customer text NOT NULL,
    cents integer NOT NULL,
    paid integer NOT NULL DEFAULT 0,
    is_void boolean NOT NULL DEFAULT false
)
"""

# `sprag forget` erases the markers of `once` in these databases.
service = Service(databases=[lambda: Sqlite(sqlite3.connect(DATABASE))])


@dataclass
class Order:
    customer: str
    cents: int


@dataclass
class Invoice:
    invoice: int


@dataclass
class Payment:
    invoice: int
    cents: int


@service.on("CreateInvoice", payload=Order)
def create_invoice(order: Order, delivery: Delivery) -> None:
    def insert() -> None:
        cursor = db.execute("INSERT INTO invoices (customer, cents) VALUES (:customer, :cents)", vars(order))
        # `once` stores the reply, so a repeated delivery returns the same number.
        delivery.reply("InvoiceCreated", json={"invoice": cursor.lastrowid})

    with closing(sqlite3.connect(DATABASE)) as db:
        delivery.once(Sqlite(db), insert)


@service.on("VoidInvoice", payload=Invoice)
def void_invoice(invoice: Invoice, _delivery: Delivery) -> None:
    # Repeating this statement changes nothing, so it needs no `once`.
    with closing(sqlite3.connect(DATABASE)) as db, db:
        db.execute("UPDATE invoices SET is_void = true WHERE number = :invoice", vars(invoice))


@service.on("PaymentReceived", payload=Payment)
def record_payment(payment: Payment, delivery: Delivery) -> None:
    def update() -> None:
        statement = "UPDATE invoices SET paid = paid + :cents WHERE number = :invoice AND NOT is_void"
        row = db.execute(f"{statement} RETURNING customer, cents, paid", vars(payment)).fetchone()
        if row is None:
            raise failed("no-invoice", f"invoice {payment.invoice} does not exist or is void")
        customer, cents, paid = row
        if paid - payment.cents < cents <= paid:
            delivery.publish("subscriptions", "InvoicePaid", session=customer, json={"invoice": payment.invoice})

    with closing(sqlite3.connect(DATABASE)) as db:
        delivery.once(Sqlite(db), update)


def main() -> None:
    with closing(sqlite3.connect(DATABASE)) as db:
        db.execute(SCHEMA)
        create_tables(Sqlite(db))
    # Connects to the host in SPRAG_URL, or else to that of `sprag dev`, and runs one job at a time.
    service.run(handler="billing")


if __name__ == "__main__":
    main()
