"""The time of a JavaScript workflow's 100th and 1,000th signal, each followed by an empty step, on both engines."""

import time
from argparse import Namespace
from statistics import median
from uuid import uuid4

from application import start_sprag
from load import Service
from processes import request
from providers import HANDLER
from report import Report

CONFIG = """
    endpoint = [{ name = "q", queries = ["Total"] }]
    handler.h = { grant = ["state", "http:127.0.0.1"], config = {} }
"""
# A signal's time is the median of its own and those of this many signals on each side.
NEIGHBOURS = 10


def time_signals(service: Service, count: int) -> list[float]:
    """Returns the milliseconds from the send of each signal until a query shows its effect."""
    token = service.headers["authorization"].removeprefix("Bearer ")
    session = str(uuid4())

    def send(event_type: str, body: object) -> None:
        message = {"type": event_type, "session": session, "body": body}
        request(service.port, "/api/send", {"entity": "q", "messages": [message]}, token)

    def time_signal(number: int) -> float:
        started = time.monotonic()
        send("Added", {})
        query = f"/api/query/q?type=Total&session={session}"
        service.servers[0].wait_until(lambda: int(request(service.port, query, {}, token)) == number, 0.001)
        return (time.monotonic() - started) * 1000

    send("Count", {"signals": count})
    return [time_signal(number) for number in range(1, count + 1)]


def median_around(times: list[float], number: int) -> float:
    return median(times[number - 1 - NEIGHBOURS : number + NEIGHBOURS])


def compare(options: Namespace, report: Report) -> None:
    early, late = (20, 50) if options.quick else (100, 1_000)
    for engine in ("embedded", "postgres"):
        with start_sprag(options.sprag, "javascript", HANDLER, engine, CONFIG) as service:
            time_signals(service, early)
            rounds = [time_signals(service, late + NEIGHBOURS) for _ in range(options.rounds)]
        for number in (early, late):
            report.values(f"signal_{engine}_{number}", [median_around(times, number) for times in rounds], 1, "ms")
        ratios = [median_around(times, late) / median_around(times, early) for times in rounds]
        report.values(f"signal_{engine}_ratio", ratios, 2, f"x the time of signal {early}")
