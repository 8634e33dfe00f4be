"""Rate and concurrency limits: a small tenant's wait beside a busy one, and the rate that hosts achieve together."""

import time
from argparse import Namespace
from contextlib import ExitStack
from pathlib import Path

from cluster import ENGINE
from meter import start_database
from processes import Host, cpu_seconds, request, run_host
from report import Report

PER_KEY = 'per_key = { from = "tenant", concurrency = 4 }'
RUN_MS = 50


def configure(engine: str, concurrency: int, limits: str) -> str:
    return f"""{engine}
        queue = [{{ name = "q", requires_session = true }}]
        [[endpoint]]
        name = "q"
        source.queue = "q"
        inbox = false
        concurrency = {concurrency}
        {limits}
    """


def send(host: Host, tenant: str, sessions: int, each: int, options: str = "") -> None:
    messages = [
        {"type": "Count", "session": f"{tenant}-{session}", "body": f"{n + 1}{options}", "headers": {"tenant": tenant}}
        for n in range(each)
        for session in range(sessions)
    ]
    for start in range(0, len(messages), 1000):
        request(host.port, "/api/send", {"entity": "q", "messages": messages[start : start + 1000]}, host.token)


def wait_for_small_tenant(host: Host, number: int) -> float:
    """Milliseconds from the send until the message has committed."""
    started = time.monotonic()
    send(host, f"small{number}", 1, 1)
    path = f"/api/state?endpoint=q&prefix=small{number}-"
    host.server.wait_until(lambda: f"small{number}-0" in request(host.port, path, token=host.token), 0.01)
    return (time.monotonic() - started) * 1000


def measure_tenants(options: Namespace, report: Report, name: str, sessions: int, limits: str) -> None:
    """One embedded host with 8 slots. The busy tenant has work for the whole measurement."""
    config = configure('handler.h.grant = ["state"]', 8, limits)
    with run_host(options.sprag, config, "test-counter") as host:
        send(host, "big", sessions, 24_000 // sessions, f" wait={RUN_MS}")
        time.sleep(2)
        waits = [wait_for_small_tenant(host, number) for number in range(options.rounds)]
        completed, cpu, started = host.completed(), cpu_seconds(host.server.process.pid), time.monotonic()
        time.sleep(3 if options.quick else 10)
        seconds = time.monotonic() - started
        rate = report.save(f"{name}_busy_rate", [(host.completed() - completed) / seconds])
        load = report.save(f"{name}_cpu_percent", [(cpu_seconds(host.server.process.pid) - cpu) / seconds * 100])
        report.values(name, waits, 0, f"ms for the small tenant; the busy one runs {rate:.0f}/s; CPU {load:.0f}%")


def measure_rate(sprag: Path, hosts: int, rate: int, seconds: int) -> float:
    with start_database() as database, ExitStack() as stack:
        config = configure(ENGINE, 64, f'rate = "{rate}/s"')
        start = [run_host(sprag, config, "test-counter", DATABASE=database.url) for _ in range(hosts)]
        first, *_ = [stack.enter_context(host) for host in start]
        request(first.port, "/api/endpoints/q/pause", {"reason": "filling"}, first.token)
        send(first, "big", 80, rate * (seconds + 5) // 80)
        request(first.port, "/api/endpoints/q/resume", {}, first.token)
        database.wait_for(rate * 2, first.server)
        before, started = database.applied(), time.monotonic()
        time.sleep(seconds)
        return (database.applied() - before) / (time.monotonic() - started)


def compare(options: Namespace, report: Report) -> None:
    measure_tenants(options, report, "limits_80_sessions_unlimited", 80, "")
    measure_tenants(options, report, "limits_80_sessions", 80, PER_KEY)
    measure_tenants(options, report, "limits_5000_sessions", 5000, PER_KEY)
    for hosts, rate in ((1, 50), (2, 50), (2, 500)):
        rates = [measure_rate(options.sprag, hosts, rate, 5 if options.quick else 20) for _ in range(options.rounds)]
        report.values(f"limits_rate_{hosts}x{rate}", rates, 1, f"messages/s on PostgreSQL, with a limit of {rate}/s")
