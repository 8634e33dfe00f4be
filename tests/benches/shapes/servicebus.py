"""Sprag against a consumer written with the official SDK: an inbox on PostgreSQL, concurrency 64, 1 KB bodies.

The broker is a second Sprag host, not Azure, behind a proxy that adds 10 ms to each round trip.
"""

import re
import secrets
import shutil
from argparse import Namespace
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

from pairs import alternate
from postgres import start_postgres
from processes import ROOT, Host, free_port, install_packages, run_host, serve
from report import Report, Round
from workload import Workload

HERE = Path(__file__).resolve().parent
TOOLS = ROOT / ".work/sdk-consumer"
PACKAGES = ["@azure/service-bus@7.9.5", "pg@8.16.3"]
ONE_WAY_MS = 5
RATE = re.compile(r"^rate (\S+)\n", re.M)

# Messages and sessions.
SHAPES = {
    "one_per_session": (1_000, 1_000),
    "one_session": (300, 1),
    "64_sessions": (6_400, 64),
    "no_sessions": (8_000, 0),
}


def session_setting(workload: Workload) -> str:
    return f"requires_session = {str(workload.sessions > 0).lower()}"


@contextmanager
def start_services(sprag: Path, workload: Workload) -> Iterator[tuple[Host, dict[str, str]]]:
    """Yields a new broker, and the environment with which a consumer reaches it and a new database."""
    amqp, administration, proxy_port, key = free_port(), free_port(), free_port(), secrets.token_hex()
    config = f"""
        queue = [
            {{ name = "q", {session_setting(workload)} }},
            {{ name = "q.deferred", requires_session = true, max_delivery_count = 2000 }},
        ]
        [embedded]
        listen = "127.0.0.1:{amqp}"
        administration = "127.0.0.1:{administration}"
        keys = [{{ name = "k", key = "env:KEY" }}]
    """
    bus = (
        f"Endpoint=sb://127.0.0.1:{proxy_port};SharedAccessKeyName=k;SharedAccessKey={key};UseDevelopmentEmulator=true"
    )
    with (
        run_host(sprag, config, None, KEY=key) as broker,
        serve(["node", HERE / "proxy.mjs", proxy_port, amqp, ONE_WAY_MS], broker.directory / "proxy.log", {}) as proxy,
        start_postgres() as url,
    ):
        proxy.wait_until(lambda: "listening" in proxy.log.read_text())
        yield broker, {"BUS": bus, "DATABASE": url, "KEY": key, "ADMINISTRATION": str(administration)}


def measure_sprag(sprag: Path, workload: Workload) -> Round:
    with start_services(sprag, workload) as (broker, environment):
        config = f"""
            host.control_key = "env:KEY"
            servicebus.remote = {{ connection = "env:BUS", administration_port = {environment["ADMINISTRATION"]} }}
            store.main = {{ kind = "postgres", url = "env:DATABASE" }}
            [[endpoint]]
            name = "q"
            source = {{ queue = "q", transport = "remote", {session_setting(workload)} }}
            store = "main"
            inbox = {{}}
        """
        with run_host(sprag, config, "test-noop", **environment) as host:
            return workload.measure(broker, host)


def measure_sdk(sprag: Path, workload: Workload) -> Round:
    """The consumer times itself from its first completion, so unlike Sprag it is not charged for its first accept."""
    with start_services(sprag, workload) as (broker, environment):
        workload.send(broker, range(workload.total))
        command = ["node", TOOLS / "consumer.mjs", workload.total, workload.sessions]
        with serve(command, broker.directory / "consumer.log", environment) as consumer:
            consumer.wait_until(lambda: RATE.search(consumer.log.read_text()))
            p50, p99 = workload.latency(broker, consumer)
            return Round(float(RATE.findall(consumer.log.read_text())[0]), p50, p99, consumer.peak_mib())


def compare(options: Namespace, report: Report) -> None:
    install_packages(TOOLS, PACKAGES)
    shutil.copy(HERE / "consumer.mjs", TOOLS)
    for name, (total, sessions) in SHAPES.items():
        workload = Workload(total, sessions, lambda *_: {"type": "T", "body": "ok " + "x" * 1000}, options.quick)
        sides = {"sdk": partial(measure_sdk, options.sprag, workload)}
        sides["sprag"] = partial(measure_sprag, options.sprag, workload)
        rounds = alternate(options.rounds, sides)
        report.rounds(f"servicebus_{name}_sdk", rounds["sdk"])
        report.rounds(f"servicebus_{name}", rounds["sprag"], ("SDK", rounds["sdk"]))
