"""Sprag against a consumer written with the official SDK: an inbox on PostgreSQL, concurrency 64, 1 KB bodies.

The broker is a second Sprag host, not Azure, behind a proxy that adds 10 ms to each round trip.
"""

import re
import secrets
import shutil
import signal
import time
from argparse import Namespace
from collections.abc import Iterator
from contextlib import closing, contextmanager
from functools import partial
from pathlib import Path

from pairs import alternate
from postgres import start_postgres
from processes import ROOT, Host, Server, free_port, install_packages, run_host, serve
from report import Report, Round
from workload import Workload, is_empty, open_file

HERE = Path(__file__).resolve().parent
TOOLS = ROOT / ".work/sdk-consumer"
PACKAGES = ["@azure/service-bus@7.9.5", "pg@8.16.3"]
ONE_WAY_MS = 5
MESSAGE: dict[str, object] = {"type": "T", "body": "ok " + "x" * 1000}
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
def start_services(sprag: Path, workload: Workload) -> Iterator[tuple[Host, Server, dict[str, str]]]:
    """Yields a new broker, its proxy, and the environment with which a consumer reaches it and a new database."""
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
        yield broker, proxy, {"BUS": bus, "DATABASE": url, "KEY": key, "ADMINISTRATION": str(administration)}


def consumer_config(workload: Workload, environment: dict[str, str], mode: str) -> str:
    """PostgreSQL is the store in direct mode, and the engine in connector mode."""
    return f"""
        {'host.engine = "main"' if mode == "connector" else 'host.control_key = "env:KEY"'}
        servicebus.remote = {{ connection = "env:BUS", administration_port = {environment["ADMINISTRATION"]} }}
        store.main = {{ kind = "postgres", url = "env:DATABASE" }}
        [[endpoint]]
        name = "q"
        source = {{ queue = "q", transport = "remote", mode = "{mode}", {session_setting(workload)} }}
        store = "main"
        inbox.mode = "record"
    """


def measure_sprag(sprag: Path, workload: Workload) -> Round:
    with (
        start_services(sprag, workload) as (broker, _, environment),
        run_host(sprag, consumer_config(workload, environment, "direct"), "test-noop", **environment) as host,
    ):
        return workload.measure(broker, host)


def measure_mode(sprag: Path, workload: Workload, mode: str) -> Round:
    """A connector also reads for a paused endpoint, so the proxy is stopped instead while the queue is filled."""
    with (
        start_services(sprag, workload) as (broker, proxy, environment),
        run_host(sprag, consumer_config(workload, environment, mode), "test-noop", **environment) as host,
        closing(open_file(broker)) as file,
    ):
        workload.send(broker, range(1))
        host.server.wait_until(lambda: is_empty(file) and host.completed() == 1)
        proxy.process.send_signal(signal.SIGSTOP)
        workload.send(broker, range(1, workload.total + 1))
        started = time.monotonic()
        proxy.process.send_signal(signal.SIGCONT)
        host.server.wait_until(lambda: is_empty(file) and host.completed() == workload.total + 1, 0.02)
        rate = workload.total / (time.monotonic() - started)
        return Round(rate, None, None, host.server.peak_mib(), host.server.pss_mib())


def measure_sdk(sprag: Path, workload: Workload) -> Round:
    """The consumer times itself from its first completion, so unlike Sprag it is not charged for its first accept."""
    with start_services(sprag, workload) as (broker, _, environment):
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
        workload = Workload(total, sessions, lambda *_: MESSAGE, options.quick)
        sides = {"sdk": partial(measure_sdk, options.sprag, workload)}
        sides["sprag"] = partial(measure_sprag, options.sprag, workload)
        rounds = alternate(options.rounds, sides)
        report.rounds(f"servicebus_{name}_sdk", rounds["sdk"])
        report.rounds(f"servicebus_{name}", rounds["sprag"], ("SDK", rounds["sdk"]))


def compare_modes(options: Namespace, report: Report) -> None:
    workload = Workload(*SHAPES["64_sessions"], lambda *_: MESSAGE, options.quick)
    sides = {mode: partial(measure_mode, options.sprag, workload, mode) for mode in ("direct", "connector")}
    rounds = alternate(options.rounds, sides)
    report.rounds("servicebus_direct", rounds["direct"])
    report.rounds("servicebus_connector", rounds["connector"], ("direct mode", rounds["direct"]))
