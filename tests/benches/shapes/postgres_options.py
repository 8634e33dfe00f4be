"""What two options cost on the PostgreSQL engine, with the Rust handler, whose own work hides least of that cost."""

from argparse import Namespace
from contextlib import ExitStack
from dataclasses import replace

from application import SEND, start_sprag
from components import POSTGRES_ENGINE, configure, create_job, run_handler
from load import saturate
from pairs import Side, alternate_running
from postgres import start_postgres_server
from report import Report
from workload import Backlogs, Workload

MESSAGES = 4096


def compare_notifications(options: Namespace, report: Report) -> None:
    """A host with any `queries` notifies the other hosts of each session that a commit writes to.

    Each message of a backlog has a session of its own, so that no two share a notification.
    """
    workload = Workload(MESSAGES, MESSAGES, create_job, options.quick)
    sides = {}
    with ExitStack() as stack:
        for name, endpoint in {"off": "", "on": 'queries = ["Work"]'}.items():
            database, url = stack.enter_context(start_postgres_server())
            config = POSTGRES_ENGINE + configure(endpoint)
            host = stack.enter_context(run_handler(options.sprag, config, "rust", "counter", DATABASE=url))
            sides[name] = Side([host.server, database], Backlogs(host, workload).drain)
        rounds = alternate_running(options.rounds, sides)
    report.rounds("notify_off", rounds["off"])
    report.rounds("notify_on", rounds["on"], ("no queries", rounds["off"]))


def compare_keyed_sends(options: Namespace, report: Report) -> None:
    """The clients send an `Idempotency-Key`, so that they can repeat a send that got no response."""
    with (
        start_sprag(options.sprag, "rust", "counter", "postgres") as plain,
        start_sprag(options.sprag, "rust", "counter", "postgres") as other,
    ):
        keyed = replace(other, headers=other.headers | {"idempotency-key": "$ID"})
        sides = {"off": saturate(plain, SEND, options.seconds), "on": saturate(keyed, SEND, options.seconds)}
        rounds = alternate_running(options.rounds, sides)
    report.rounds("keyed_sends_off", rounds["off"])
    report.rounds("keyed_sends_on", rounds["on"], ("no key", rounds["off"]))
