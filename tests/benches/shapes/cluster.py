"""Hosts on the PostgreSQL engine: 1 KB bodies, 512 sessions, an inbox, and a handler that updates one state key."""

import time
from argparse import Namespace
from contextlib import AbstractContextManager, ExitStack
from functools import partial
from pathlib import Path

from meter import SESSIONS, Database, Meter, Sample, report_samples, start_database
from pairs import alternate
from processes import Host, request, run_host
from report import Report
from workload import Workload

ENGINE = """
    host.engine = "db"
    store.db = { kind = "postgres", url = "env:DATABASE" }
    handler.h.grant = ["state"]
"""


def start_host(sprag: Path, database: Database, concurrency: int = 64) -> AbstractContextManager[Host]:
    config = f"""{ENGINE}
        queue = [{{ name = "q", requires_session = true }}]
        endpoint = [{{ name = "q", source.queue = "q", inbox = {{}}, concurrency = {concurrency} }}]
    """
    return run_host(sprag, config, "test-counter", DATABASE=database.url)


def fill_paused(hosts: list[Host], total: int, handler_options: str = "") -> None:
    def content(_session: str, number: int) -> dict[str, object]:
        return {"type": "Count", "body": f"{number // SESSIONS + 1}{handler_options}\n".ljust(1024, "x")}

    for host in hosts:
        request(host.port, "/api/endpoints/q/pause", {"reason": "filling"}, host.token)
    Workload(total, SESSIONS, content, quick=False).send(hosts[0], range(total))


def fill(hosts: list[Host], total: int, handler_options: str = "") -> None:
    """Queues the messages while the endpoint is paused, and resumes it."""
    fill_paused(hosts, total, handler_options)
    for host in hosts:
        request(host.port, "/api/endpoints/q/resume", {}, host.token)


def measure_hosts(options: Namespace, count: int, concurrency: int) -> Sample:
    """Times the drain from 10% to 70%. Towards the end, too few sessions are left to occupy every host."""
    total = count * concurrency * (128 if options.quick else 512)
    with start_database() as database, ExitStack() as stack:
        hosts = [stack.enter_context(start_host(options.sprag, database, concurrency)) for _ in range(count)]
        servers = [host.server for host in hosts]
        fill(hosts, total, " wait=20")
        database.wait_for(total // 10, servers[0])
        meter = Meter(database, servers)
        database.wait_for(total * 7 // 10, servers[0])
        sample = meter.sample()
        database.verify(total, servers[0])
        return sample


def compare_hosts(options: Namespace, report: Report) -> None:
    """The handler waits 20 ms. At the default concurrency of 64, three hosts can exhaust a small machine's CPU."""
    for concurrency in (16, 64):
        sides = {count: partial(measure_hosts, options, count, concurrency) for count in (1, 3)}
        samples = alternate(options.rounds, sides)
        report_samples(report, f"scale_out_1x{concurrency}", samples[1])
        report_samples(report, f"scale_out_3x{concurrency}", samples[3], ("one host", samples[1]))


def measure_backlog(options: Namespace, timed: int, behind: int, rounds: int) -> list[Sample]:
    """Each round times `timed` messages while at least `behind` others wait."""
    total, samples = timed * rounds + behind, []
    with start_database() as database, start_host(options.sprag, database) as host:
        started = time.monotonic()
        fill([host], total)
        print(f"queued {total:,} messages in {time.monotonic() - started:.0f} s", flush=True)
        meter = Meter(database, [host.server])
        for index in range(rounds):
            database.wait_for(timed * (index + 1), host.server)
            samples.append(meter.sample())
        queued = "(SELECT count(*) FROM sprag_message)"
        [accounted] = database.query(f"SELECT sum(applied) + {queued} FROM {database.counters}")
        if accounted != total:
            raise SystemExit(f"{total} messages were sent, but {accounted} are applied or queued")
    return samples


def compare_backlogs(options: Namespace, report: Report) -> None:
    """The small backlog also has two full batches per session, so that only the table's size differs."""
    timed, behind = (SESSIONS * 16, 50_000) if options.quick else (SESSIONS * 128, 1_000_000)
    small = [measure_backlog(options, timed, 0, 1)[0] for _ in range(options.rounds)]
    report_samples(report, "million_baseline", small)
    report_samples(report, "million", measure_backlog(options, timed, behind, options.rounds), ("baseline", small))
