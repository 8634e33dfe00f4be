"""Runs a suite's jobs in concurrent sessions that share rows. The outcome must be that of one job after the other.

Each check returns the expected and the actual outcome. README.md describes the jobs.
"""

import os
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from project import SuiteHost
from recorder import Recorder

SESSIONS, REQUESTS, ORDERS = (40, 20, 200) if os.environ.get("SPRAG_SOAK") else (8, 6, 8)
# An endpoint's default concurrency.
CALLERS = 64
TABLES = ("entries", "shipments", "payments", "series", "cards", "bills", "payers")
Outcomes = tuple[object, object]


class Jobs:
    def __init__(self, host: SuiteHost, mode: str) -> None:
        self.host = host
        self.mode = mode

    def query(self, *statements: str) -> list[list]:
        """Returns the rows of the last statement. Only a handler can reach the embedded engine's tables."""
        return self.host.call("handler", {"statements": statements})

    def reset(self, *insertions: str) -> None:
        deletions = [f"DELETE FROM {table}" for table in TABLES]
        self.query(*deletions, "INSERT INTO payers (id, name) VALUES (1, 'Ada')", *insertions)

    def run_together(self, requests: list[dict]) -> None:
        with ThreadPoolExecutor(CALLERS) as callers:
            list(callers.map(lambda request: self.host.call(f"{request['job']}-{self.mode}", request), requests))


def check_bill(jobs: Jobs, names: list[str]) -> Outcomes:
    jobs.reset("INSERT INTO bills (id, payer_id, paid) VALUES (1, 1, 0)")
    jobs.run_together([{"job": names[index % len(names)], "id": 1} for index in range(SESSIONS)])
    return [[SESSIONS]], jobs.query("SELECT paid FROM bills")


def check_card(jobs: Jobs, recorder: Recorder) -> Outcomes:
    jobs.reset("INSERT INTO cards (id, payer_id, used) VALUES (1, 1, false)")
    recorder.bodies.clear()
    jobs.run_together([{"job": "redeem", "id": 1, "url": recorder.url}] * REQUESTS)
    return [[{"payee": "Ada"}], [[True]]], [recorder.bodies, jobs.query("SELECT used FROM cards")]


def check_numbers(jobs: Jobs, recorder: Recorder) -> Outcomes:
    jobs.reset("INSERT INTO series (id, number) VALUES (1, 1)")
    recorder.bodies.clear()
    jobs.run_together([{"job": "invoice", "id": 1, "url": recorder.url}] * REQUESTS)
    sent = [body["number"] for body in recorder.bodies]
    return [list(range(1, REQUESTS + 1)), [[REQUESTS + 1]]], [sent, jobs.query("SELECT number FROM series")]


def check_shipments(jobs: Jobs) -> Outcomes:
    payments = range(2 * ORDERS)
    rows = ", ".join(f"({payment}, {payment // 2}, false)" for payment in payments)
    jobs.reset(f"INSERT INTO payments (id, order_id, paid) VALUES {rows}")
    jobs.run_together([{"job": "confirm", "id": payment} for payment in payments])
    return list(range(ORDERS)), [order for (order,) in jobs.query("SELECT order_id FROM shipments ORDER BY order_id")]


def check_ledger(jobs: Jobs) -> Outcomes:
    jobs.reset()
    jobs.run_together([{"job": "book", "id": 1}] * SESSIONS)
    balances = [balance for (balance,) in jobs.query("SELECT balance FROM entries ORDER BY id")]
    return list(range(1, SESSIONS + 1)), balances


def list_job_checks(
    jobs: Jobs, more_pay_jobs: list[str], recorder: Recorder | None
) -> Iterator[tuple[str, Callable[[], Outcomes]]]:
    for names in (["pay"], ["collect"], ["pay", "collect"], *([name] for name in more_pay_jobs)):
        yield f"a bill's payments with {' and '.join(names)}", partial(check_bill, jobs, names)
    if recorder:
        yield "a gift card's payout", partial(check_card, jobs, recorder)
        yield "invoice numbers", partial(check_numbers, jobs, recorder)
    yield "shipments after two payments", partial(check_shipments, jobs)
    yield "a ledger's balances", partial(check_ledger, jobs)
