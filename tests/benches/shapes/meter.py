"""Measures and verifies consumers by the counters that they keep in PostgreSQL (see guests/test/counter)."""

import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from postgres import start_postgres
from processes import Server, cpu_seconds
from report import Report

SESSIONS = 512
SPRAG_COUNTERS = """(
    SELECT key AS session, numbers[1]::bigint AS applied, numbers[2]::bigint AS misplaced
    FROM sprag_state, string_to_array(convert_from(value, 'UTF8'), ' ') numbers WHERE endpoint = 'q') counters"""


class Database:
    def __init__(self, url: str, psql: subprocess.Popen[str], counters: str) -> None:
        self.url, self.psql, self.counters = url, psql, counters
        [self.pid] = self.query(r"SELECT split_part(pg_read_file('postmaster.pid'), E'\n', 1)")

    def query(self, sql: str) -> list[int]:
        """Runs statements that print one row of integers."""
        assert self.psql.stdin and self.psql.stdout
        print(f"{sql};", file=self.psql.stdin, flush=True)
        if not (row := self.psql.stdout.readline()):
            raise SystemExit(f"the query failed: {sql}")
        return list(map(int, row.split("|")))

    def applied(self) -> int:
        sums = "coalesce(sum(applied), 0), coalesce(sum(misplaced), 0)"
        applied, misplaced = self.query(f"SELECT {sums} FROM {self.counters}")
        if misplaced:
            raise SystemExit(f"{misplaced} of {applied} messages were repeated or out of order")
        return applied

    def wait_for(self, applied: int, consumer: Server) -> None:
        consumer.wait_until(lambda: self.applied() >= applied)

    def verify(self, total: int, consumer: Server) -> None:
        self.wait_for(total, consumer)
        found = self.query(f"SELECT count(*), min(applied), max(applied) FROM {self.counters}")
        if found != [SESSIONS, total // SESSIONS, total // SESSIONS]:
            raise SystemExit(f"wrong counters after {total} messages (sessions, lowest, highest): {found}")


@contextmanager
def start_database(counters: str = SPRAG_COUNTERS) -> Iterator[Database]:
    """`counters` is a relation with the columns `session`, `applied` and `misplaced`, and a row per session."""
    with start_postgres() as url:
        command = ["psql", "--no-psqlrc", "--quiet", "--no-align", "--tuples-only", "--set=ON_ERROR_STOP=1", url]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as psql:
            yield Database(url, psql, counters)


@dataclass(frozen=True)
class Sample:
    rate: float
    cpu_us_per_message: dict[str, float]
    peak_mib: float
    idle_p50_p99_ms: tuple[float, float] | None = None


class Meter:
    """A consumer that is added to `consumers` later is charged for its startup."""

    def __init__(self, database: Database, consumers: list[Server], rabbitmq: Server | None = None) -> None:
        self.database, self.consumers, self.rabbitmq = database, consumers, rabbitmq
        self.last = self.read()

    def read(self) -> tuple[int, float, dict[str, float]]:
        pids = {f"consumer{index}": server.process.pid for index, server in enumerate(self.consumers, 1)}
        pids |= {"postgres": self.database.pid} | ({"rabbitmq": self.rabbitmq.process.pid} if self.rabbitmq else {})
        return self.database.applied(), time.monotonic(), {name: cpu_seconds(pid) for name, pid in pids.items()}

    def sample(self) -> Sample:
        """Covers the time since the previous sample. Memory is the highest peak RSS of a consumer since its start."""
        applied_before, started, cpu_before = self.last
        applied, now, cpu = self.last = self.read()
        messages = applied - applied_before
        costs = {name: (seconds - cpu_before.get(name, 0)) * 1e6 / messages for name, seconds in cpu.items()}
        return Sample(messages / (now - started), costs, max(server.peak_mib() for server in self.consumers))


def report_samples(
    report: Report, name: str, samples: list[Sample], baseline: tuple[str, list[Sample]] | None = None
) -> None:
    rates, text, costs = [sample.rate for sample in samples], "messages/s", []
    if baseline:
        ratio = report.ratio(f"{name}_ratio", rates, [sample.rate for sample in baseline[1]])
        text += f", {ratio} x {baseline[0]}"
    if latencies := [sample.idle_p50_p99_ms for sample in samples if sample.idle_p50_p99_ms]:
        p50 = report.save(f"{name}_p50_ms", [p50 for p50, _ in latencies])
        p99 = report.save(f"{name}_p99_ms", [p99 for _, p99 in latencies])
        text += f"; p50 {p50:.1f} ms, p99 {p99:.1f} ms"
    for process in samples[0].cpu_us_per_message:
        cost = report.save(f"{name}_{process}_cpu_us", [sample.cpu_us_per_message[process] for sample in samples])
        costs.append(f"{process} {cost:.0f}")
    peak = report.save(f"{name}_peak_mib", [max(sample.peak_mib for sample in samples)])
    report.values(name, rates, 0, f"{text}; CPU µs/message: {', '.join(costs)}; peak {peak:.0f} MiB")
