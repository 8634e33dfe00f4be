"""The cost of storing and indexing correlation ids, on the workload of backlog.py.

Two hosts drain backlogs in turn. Each message of one has a correlation id of its own, which is the index's worst case.
The other's messages carry the same text as their reply-to session, which events do not store. Halfway, the hosts swap
roles, so that neither the machine's drift nor a difference between the two processes affects the ratio.
"""

import hashlib
from argparse import Namespace
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from statistics import geometric_mean, stdev

from backlog import POSTGRES_STORE
from components import configure, create_job, run_handler
from postgres import start_postgres
from processes import Host
from report import Report
from shadow import Consumer
from workload import Workload

MESSAGES = {"embedded": 10_000, "pg": 4_000}
PAIRS_PER_HALF = 25


@contextmanager
def start_host(options: Namespace, store: str) -> Iterator[Host]:
    config = configure(f'store = "{store}"')
    with start_postgres() if store == "pg" else nullcontext("") as url:
        if url:
            config += POSTGRES_STORE
        with run_handler(options.sprag, config, "rust", "counter", DATABASE=url) as host:
            yield host


def workload_with(field: str, total: int, quick: bool) -> Workload:
    def with_id(session: str, number: int) -> dict[str, object]:
        return {**create_job(session, number), field: hashlib.sha256(str(number).encode()).hexdigest()[:36]}

    return Workload(total, 512, with_id, quick)


def measure_round(options: Namespace, store: str) -> list[tuple[float, float]]:
    """Returns pairs of rates without and with correlation ids, from two new hosts."""
    plain, indexed = (
        workload_with(it, MESSAGES[store], options.quick) for it in ("reply_to_session", "correlation_id")
    )
    pairs = 1 if options.quick else PAIRS_PER_HALF
    rates: list[tuple[float, float]] = []
    with start_host(options, store) as first_host, start_host(options, store) as second_host:
        first, second = (Consumer(options, host, plain) for host in (first_host, second_host))
        for off, on in ((first, second), (second, first)):
            off.workload, on.workload = plain, indexed
            # The first pair warms both hosts up.
            rates += [(off.drain(), on.drain()) for _ in range(pairs + 1)][1:]
    return rates


def compare(options: Namespace, report: Report) -> None:
    for store in MESSAGES:
        rates = [pair for _ in range(options.rounds) for pair in measure_round(options, store)]
        ratios = [on / off for off, on in rates]
        report.values(f"flow_{store}_off", [off for off, _ in rates], 0, "messages/s")
        report.values(f"flow_{store}_on", [on for _, on in rates], 0, "messages/s")
        error = stdev(ratios) / len(ratios) ** 0.5
        # Noise would raise the arithmetic mean of the ratios.
        text = f"x off; geometric mean {geometric_mean(ratios):.3f}, standard error {error:.3f}, {len(ratios)} pairs"
        report.values(f"flow_{store}_ratio", ratios, 3, text)
