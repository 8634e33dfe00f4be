"""Operations on an installation with a million events, against one with a tenth of its data, on both engines.

Release 0.4.0, which SPRAG_RELEASED_BINARY names, writes the data. docs/internals/benchmarks.md describes the method.
"""

import itertools
import os
import re
import subprocess
import sys
import time
from argparse import Namespace
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from statistics import median
from uuid import uuid4

import baseline
from aged_data import SESSION_CALLS, SESSION_EVENTS, SESSIONS, Size, copied_session, fill
from aged_installation import Installation, api, call, create_installation, expect
from components import build, hash_file
from pairs import CpuMeter, alternate, is_idle
from processes import Host, request
from report import Report

SIZES = (Size(100_000, 10_000, 5_000), Size(1_000_000, 100_000, 50_000))
QUICK_SIZES = (Size(2_000, 100, 100), Size(20_000, 1_000, 1_000))
IDLE_ENDPOINTS = 50
RETURNING_SESSIONS = itertools.cycle(range(20))
# A round repeats a read for at least this long.
ROUND_SECONDS = 0.3
# Returns 0 once the old failures are counted.
FAILURE_BACKFILL = "SELECT (EXISTS (TABLE sprag_failure_backfill) OR EXISTS (TABLE sprag_failure_change))::int"
VALID_INDEXES = "SELECT count(*) FROM pg_index WHERE indisvalid"
# Connections report both numbers at the same moments, so their delay does not affect the quotient.
READS_AND_EVENTS = """
    SELECT (SELECT sum(idx_tup_read) FROM pg_stat_user_indexes) + sum(seq_tup_read),
        sum(n_tup_ins) FILTER (WHERE relname = 'sprag_event')
    FROM pg_stat_user_tables"""
# After a checkpoint, each page that a statement dirties is written once.
WAL_AND_PAGES = """
    SELECT pg_current_wal_lsn() - '0/0' + sum(shared_blks_dirtied) * current_setting('block_size')::int
    FROM pg_stat_statements"""


def time_once(operation: Callable[[], object]) -> float:
    """Returns milliseconds."""
    started = time.monotonic()
    operation()
    return (time.monotonic() - started) * 1000


def time_repeatedly(operation: Callable[[], object]) -> float:
    times = [time_once(operation)]
    while sum(times) < ROUND_SECONDS * 1000:
        times.append(time_once(operation))
    return median(times)


@dataclass(frozen=True)
class Upgraded:
    """An installation with a host of the measured binary. Every operation checks its answer."""

    installation: Installation
    host: Host
    size: Size
    erasures: Iterator[int] = field(default_factory=lambda: itertools.count(1))

    def settle(self) -> None:
        self.host.server.wait_until(lambda: is_idle(self.installation.servers(self.host)), 0)
        os.sync()

    def show_session(self) -> None:
        page = api(self.host, f"/api/sessions/detail?session={copied_session(1, 0)}")
        expect("events of the oldest session", len(page["events"]["items"]), SESSION_EVENTS)

    def forget(self, confirm: bool = False) -> None:
        copy, number = divmod(next(self.erasures) if confirm else 0, SESSIONS)
        body = {"sessions": [copied_session(copy + 1, number)], "confirm": confirm, "reason": "benchmark"}
        counts = api(self.host, "/api/forget", body)["counts"]
        expect(
            "events and answers to erase", (counts["events"], counts["call_answers"]), (SESSION_EVENTS, SESSION_CALLS)
        )

    def count_workflows(self) -> None:
        expect("workflows", api(self.host, "/api/workflows/counts")["by_status"], {"waiting": self.size.workflows})

    def list_failed_workflows(self) -> None:
        page = api(self.host, "/api/workflows?status=failed")
        expect("failed workflows and the cursor", (page["items"], page["next"]), ([], None))

    def list_waiting_workflows(self) -> None:
        page = api(self.host, "/api/workflows?type=Approval&waiting_for=Approved&limit=20")
        expect("waiting workflows on a page", len(page["items"]), 20)

    def list_groups(self) -> None:
        expect("failures", [group["count"] for group in api(self.host, "/api/groups")["items"]], [self.size.failures])

    def count_blocked(self) -> None:
        expect("blocked sessions", api(self.host, "/api/sessions/blocked")["items"][0]["count"], self.size.failures)

    def scrape(self) -> None:
        metrics = request(self.host.port, "/metrics", token=self.host.token)
        expect("the metric", re.findall(r"^sprag_sessions_blocked\{.* (\d+)", metrics, re.M), [str(self.size.failures)])

    def bytes_written(self) -> int:
        if self.installation.database:
            return self.installation.number(WAL_AND_PAGES)
        return int(re.findall(r"wchar: (\d+)", Path(f"/proc/{self.host.server.process.pid}/io").read_text())[0])


READS: dict[str, Callable[[Upgraded], None]] = {
    "session": Upgraded.show_session,
    "forget_preview": Upgraded.forget,
    "workflow_counts": Upgraded.count_workflows,
    "failed_workflows": Upgraded.list_failed_workflows,
    "waiting_workflows": Upgraded.list_waiting_workflows,
    "failure_groups": Upgraded.list_groups,
    "blocked_sessions": Upgraded.count_blocked,
    "metrics": Upgraded.scrape,
}


def time_call(host: Host) -> float:
    session = uuid4().hex
    return time_once(lambda: expect("a call's answer", call(host, session, session), 1))


def time_returning_call(host: Host) -> float:
    session = f"returning-{next(RETURNING_SESSIONS)}"
    return time_once(lambda: call(host, session, uuid4().hex))


def time_send(host: Host) -> float:
    """Includes the time until the message has run."""
    session = uuid4().hex

    def send_and_wait() -> None:
        api(host, "/api/send", {"entity": "q", "messages": [{"type": "Work", "session": session, "id": session}]})
        host.server.wait_until(lambda: api(host, f"/api/state/value?endpoint=q&key={session}"), 0.002)

    return time_once(send_and_wait)


def count_indexes(installation: Installation) -> int:
    """Only PostgreSQL builds indexes in the background."""
    return installation.number(VALID_INDEXES) if installation.database else 0


@dataclass(frozen=True)
class Benchmark:
    options: Namespace
    report: Report
    engine: str
    released: Path

    def record(self, name: str, value: float, unit: str) -> None:
        self.report.values(f"aged_{self.engine}_{name}", [value], 1, unit)

    def command(self, host: Host, *arguments: str | Path) -> None:
        subprocess.run([self.options.sprag, *arguments], cwd=host.directory, check=True, stdout=subprocess.DEVNULL)

    def measure_idle(self, installation: Installation) -> None:
        seconds = 3 if self.options.quick else 30
        with installation.run(self.options.sprag, endpoints=IDLE_ENDPOINTS) as host:
            time.sleep(seconds / 2)
            started = time.monotonic()
            before = installation.statements()
            cpu = CpuMeter(installation.servers(host))
            time.sleep(seconds)
            self.record("idle_cpu", cpu.percent(), f"% of a core with {IDLE_ENDPOINTS} idle endpoints")
            if installation.database:
                rate = (installation.statements() - before) / (time.monotonic() - started)
                self.record("idle_statements", rate, "statements/s; target: at most 100")

    @contextmanager
    def upgrade(self, installation: Installation, size: Size, indexes: int) -> Iterator[Upgraded]:
        """A new installation has this many `indexes`."""
        name = f"upgrade_{size.events}"
        stored = installation.stored_bytes()
        started = time.monotonic()
        installation.upgrade(self.options.sprag)
        with installation.run(self.options.sprag) as host:
            time_call(host)
            self.record(f"{name}_serving", time.monotonic() - started, "s until the first call is answered")
            if installation.database:
                host.server.wait_until(lambda: installation.number(FAILURE_BACKFILL) == 0, 0.5)
                host.server.wait_until(lambda: count_indexes(installation) == indexes, 0.5)
            self.record(f"{name}_finished", time.monotonic() - started, "s until background work has ended")
            growth = 100 * (installation.stored_bytes() / stored - 1)
            self.record(f"{name}_growth", growth, f"% more than the {stored >> 20:,} MiB before")
            if installation.database:
                installation.psql("VACUUM ANALYZE")
            yield Upgraded(installation, host, size)

    def compare_sizes(self, name: str, sides: list[Upgraded], measure: Callable[[Upgraded], float]) -> None:
        rounds = alternate(self.options.rounds, {side.size.events: partial(measure, side) for side in sides})
        name = f"aged_{self.engine}_{name}"
        for events, times in rounds.items():
            self.report.values(f"{name}_{events}", times, 1, "ms")
        ratios = [large / small for small, large in zip(*rounds.values(), strict=True)]
        self.report.values(f"{name}_ratio", ratios, 2, "x at ten times the size; target: at most 2")

    def compare_read(self, name: str, sides: list[Upgraded], read: Callable[[Upgraded], None]) -> None:
        for side in sides:
            read(side)
        self.compare_sizes(name, sides, lambda side: time_repeatedly(partial(read, side)))

    def measure_messages(self, side: Upgraded, time_message: Callable[[Host], float]) -> dict[str, float]:
        """Returns the cost of a message after 2,000 others."""
        installation = side.installation
        earlier, measured = (100, 400) if self.options.quick else (2_000, 1_000)
        for _ in range(earlier):
            time_message(side.host)
        if not installation.database:
            return {"ms": median(time_message(side.host) for _ in range(measured))}
        reads_before, events_before = map(int, installation.psql(READS_AND_EVENTS).split("|"))
        wait = median(time_message(side.host) for _ in range(measured))
        reads, events = map(int, installation.psql(READS_AND_EVENTS).split("|"))
        return {"ms": wait, "rows": (reads - reads_before) / (events - events_before)}

    def measure_snapshot(self, side: Upgraded) -> None:
        """A call's host claims its session in the send. Other messages wait for a claim, which reads more."""
        for name, time_message in {"call": time_call, "returning_call": time_returning_call, "send": time_send}.items():
            usual = self.measure_messages(side, time_message)
            with side.installation.hold_snapshot():
                held = self.measure_messages(side, time_message)
            for unit in usual:
                self.record(f"{name}_{unit}", usual[unit], f"{unit} per {name}")
                target = "; target: at most 5" if unit == "rows" else ""
                self.record(f"{name}_{unit}_snapshot_ratio", held[unit] / usual[unit], f"x under a snapshot{target}")
            if side.installation.database:
                side.installation.psql("VACUUM")

    def measure_repair(self, side: Upgraded) -> None:
        [group] = api(side.host, "/api/groups")["items"]
        total = side.size.failures
        completed = side.host.completed()
        before = side.installation.statements()
        started = time.monotonic()
        self.command(side.host, "resubmit", "--group", group["key"], "--timeout", "10m")
        side.host.server.wait_until(lambda: side.host.completed() >= completed + total, 0.5)
        self.record("repair", time.monotonic() - started, f"s for {total:,} failures")
        if side.installation.database:
            statements = (side.installation.statements() - before) / total
            self.record("repair_statements", statements, "statements per event; target: at most 4")
        expect("failure groups after the repair", api(side.host, "/api/groups")["items"], [])

    def measure_deployment(self, side: Upgraded) -> None:
        """An empty custom section gives the component another digest."""
        installation = side.installation
        total = side.size.workflows
        component = installation.directory / "h.wasm"
        component.write_bytes(installation.components[self.options.sprag].read_bytes() + b"\x00\x05\x04next")
        moved = f"/api/workflows/counts?digest={hash_file(component)}"
        if installation.database:
            installation.psql("CHECKPOINT")
        before = side.bytes_written()
        started = time.monotonic()
        self.command(side.host, "deploy", component)
        side.host.server.wait_until(lambda: api(side.host, moved)["total"] == total, 0.5)
        self.record("deployment", time.monotonic() - started, f"s until {total:,} workflows have moved")
        side.settle()
        self.record("deployment_mb", (side.bytes_written() - before) / 1e6, "MB written; target: at most 60")

    def run(self) -> None:
        components = {sprag: build(sprag, "rust", "aged") for sprag in (self.released, self.options.sprag)}
        # This host also fills the code cache, so that the upgrade's time excludes compilation.
        with create_installation(self.engine, components) as installation:
            self.measure_idle(installation)
            indexes = count_indexes(installation)
        with ExitStack() as stack:
            sides = []
            for size in QUICK_SIZES if self.options.quick else SIZES:
                installation = stack.enter_context(create_installation(self.engine, components))
                elapsed = time_once(partial(fill, installation, self.released, size))
                print(f"writing {size} took {elapsed / 1000:.0f} s", file=sys.stderr)
                os.sync()
                sides.append(stack.enter_context(self.upgrade(installation, size, indexes)))
                sides[-1].settle()
            for name, read in READS.items():
                self.compare_read(name, sides, read)
            self.compare_sizes("forget", sides, lambda side: time_once(partial(side.forget, confirm=True)))
            small, large = sides
            self.measure_repair(small)
            small.settle()
            self.measure_snapshot(large)
            large.settle()
            self.measure_deployment(large)


def compare(options: Namespace, report: Report) -> None:
    if "SPRAG_RELEASED_BINARY" not in os.environ:
        raise SystemExit("set SPRAG_RELEASED_BINARY to the binary of release 0.4.0, or run `./x bench --only aged`")
    released = Path(os.environ["SPRAG_RELEASED_BINARY"]).resolve()
    for engine in ("embedded", "postgres"):
        Benchmark(options, report, engine, released).run()
    if baseline.VARIABLE in os.environ:
        baseline.compare(options, report)
    else:
        print(f"throughput was not compared, because {baseline.VARIABLE} is not set", file=sys.stderr)
