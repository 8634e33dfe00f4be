"""From RabbitMQ to PostgreSQL, with the workload of cluster.py. The baseline is tests/benches/peer."""

import os
import random
import subprocess
import tempfile
import time
from argparse import Namespace
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path

from cluster import ENGINE
from meter import SESSIONS, Database, Meter, Sample, report_samples, start_database
from pairs import alternate
from processes import ROOT, Host, Server, run_host, serve
from report import Report
from workload import measure_latency

# Debian installs pika for the system's Python only.
PUBLISHER = ["/usr/bin/python3", str(Path(__file__).resolve().with_name("publisher.py"))]
PEER_WORKERS = (4, 16, 64)
PEER_TABLES = """
    CREATE TABLE inbox (message_id text COLLATE "C" PRIMARY KEY, received_at timestamptz NOT NULL DEFAULT now());
    CREATE TABLE state (session text COLLATE "C" PRIMARY KEY, applied bigint NOT NULL, misplaced bigint NOT NULL);
"""


class Queue:
    """A new, empty queue, so that no run sees the unacknowledged messages of a killed consumer."""

    def __init__(self, sprag: Path, server: Server, url: str, kind: str) -> None:
        self.sprag, self.server, self.name, self.published = sprag, server, f"q{time.monotonic_ns()}", 0
        self.peer = os.environ.get("SPRAG_PEER", str(sprag.with_name("rabbitmq-peer")))
        if not os.path.exists(self.peer):
            raise SystemExit(f"{self.peer} is missing: build the package rabbitmq-peer, or set SPRAG_PEER to it")
        self.environment = {"RABBITMQ": url}
        self.config = f"""{ENGINE}
            rabbitmq.main.url = "env:RABBITMQ"
            [[endpoint]]
            name = "q"
            source = {{ queue = "{self.name}", transport = "main", session_from = "session", queue_type = "{kind}" }}
            inbox = {{}}
        """
        self.run_peer("declare", self.name, kind)

    def run_peer(self, *arguments: object) -> None:
        subprocess.run([self.peer, *map(str, arguments)], env=os.environ | self.environment, check=True)

    def publish(self, count: int) -> None:
        self.run_peer("publish", self.name, SESSIONS, self.published, self.published + count)
        self.published += count

    def start_host(self, database: Database) -> AbstractContextManager[Host]:
        return run_host(self.sprag, self.config, "test-counter", DATABASE=database.url, **self.environment)


@contextmanager
def start_rabbitmq() -> Iterator[tuple[Server, str]]:
    # The node needs three consecutive ports, so they come from below the range that the kernel assigns.
    port = random.randrange(20_000, 25_000)
    with (
        tempfile.TemporaryDirectory() as name,
        serve([ROOT / "samples/rabbitmq/local-rabbitmq", name, port], Path(name, "log"), {}) as server,
    ):
        server.wait_until(lambda: "Server startup complete" in server.log.read_text())
        yield server, f"amqp://guest:guest@127.0.0.1:{port}/%2F"


def measure_idle(queue: Queue, database: Database, consumer: Server, probes: int) -> tuple[float, float]:
    """One message at a time, from the start of its publication until the consumer has committed it."""
    command, environment = [*PUBLISHER, queue.name, str(SESSIONS)], os.environ | queue.environment
    with subprocess.Popen(command, env=environment, stdin=subprocess.PIPE, text=True) as publisher:

        def probe(index: int) -> None:
            position, session = divmod(queue.published + index, SESSIONS)
            print(queue.published + index, file=publisher.stdin, flush=True)
            query = f"SELECT applied FROM {database.counters} WHERE session = 's{session}'"
            consumer.wait_until(lambda: publisher.poll() is not None or database.query(query)[0] > position, 0.0002)
            if publisher.returncode is not None:
                raise SystemExit("the publisher failed; it needs the package python3-pika")

        return measure_latency(probe, probes)


def drain(queue: Queue, database: Database, consumer: AbstractContextManager[Server | Host], probes: int) -> Sample:
    """Times from the start of the consumer's process until it has committed every message, and then any probes."""
    meter = Meter(database, [], queue.server)
    with consumer as running:
        server = running.server if isinstance(running, Host) else running
        meter.consumers.append(server)
        database.verify(queue.published, server)
        sample = meter.sample()
        return replace(sample, idle_p50_p99_ms=measure_idle(queue, database, server, probes)) if probes else sample


def measure_peer(queue: Queue, total: int, workers: int, probes: int = 0) -> Sample:
    with start_database("state") as database:
        database.query(f"{PEER_TABLES} SELECT 1")
        queue.publish(total)
        log, environment = queue.server.log.with_name("peer.log"), queue.environment | {"DATABASE": database.url}
        return drain(queue, database, serve([queue.peer, "consume", queue.name, workers], log, environment), probes)


def measure_sprag(queue: Queue, total: int, probes: int) -> Sample:
    with start_database() as database:
        # A first start creates the tables and compiles the handler. Stopping in order releases the connector's lease.
        with queue.start_host(database) as host:
            host.server.process.terminate()
            host.server.process.wait()
        queue.publish(total)
        return drain(queue, database, queue.start_host(database), probes)


def compare_on(options: Namespace, report: Report, broker: tuple[Server, str], kind: str) -> None:
    total, probes = (SESSIONS * 12, 20) if options.quick else (SESSIONS * 120, 200)
    create_queue = partial(Queue, options.sprag, *broker, kind)
    rates = {workers: round(measure_peer(create_queue(), total // 2, workers).rate) for workers in PEER_WORKERS}
    print(f"baseline messages/s by number of workers: {rates}", flush=True)
    fastest = max(rates, key=rates.__getitem__)
    sides = {
        "peer": lambda: measure_peer(create_queue(), total, fastest, probes),
        "sprag": lambda: measure_sprag(create_queue(), total, probes),
    }
    samples = alternate(options.rounds, sides)
    report_samples(report, f"rabbitmq_{kind}_baseline", samples["peer"])
    report_samples(report, f"rabbitmq_{kind}", samples["sprag"], ("baseline", samples["peer"]))


def compare(options: Namespace, report: Report) -> None:
    with start_rabbitmq() as broker:
        for kind in ("quorum", "classic"):
            compare_on(options, report, broker, kind)


def run_steady(options: Namespace, report: Report) -> None:
    """Saturates one host for ten minutes and compares each minute with the first."""
    periods, seconds = (3, 5) if options.quick else (10, 60)
    # More than the connector's `max_backlog`, so that the host never waits for the producer.
    ahead, samples = SESSIONS * 40, []
    with start_rabbitmq() as broker, start_database() as database:
        queue = Queue(options.sprag, *broker, "quorum")
        queue.publish(ahead)
        with queue.start_host(database) as host:
            meter = Meter(database, [host.server], queue.server)
            for period in range(1, periods + 1):
                deadline = time.monotonic() + seconds
                while time.monotonic() < deadline:
                    database.wait_for(queue.published - ahead, host.server)
                    queue.publish(SESSIONS * 8)
                samples.append(meter.sample())
                report_samples(report, f"steady_{period * seconds}s", samples[-1:], ("initial", samples[:1]))
            database.verify(queue.published, host.server)
