"""Measures the CPU time and the wall time of an operation, and reports them beside those of a yardstick."""

import ctypes
import os
import resource
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path

from pairs import alternate
from processes import Server, cpu_seconds, find_descendants, own_cpu_seconds, run_command
from report import Report

PR_SET_CHILD_SUBREAPER = 36


@dataclass(frozen=True)
class Cost:
    """Both times are in seconds."""

    cpu: float
    wall: float

    def per(self, count: float) -> "Cost":
        return Cost(self.cpu / count, self.wall / count)


@dataclass(frozen=True)
class Unit:
    name: str
    per_second: float
    digits: int
    has_wall_time: bool = False


SECONDS = Unit("s", 1, 3, has_wall_time=True)


def adopt_orphans() -> None:
    """Keeps a process that outlives its parent, as esbuild outlives Node.js, among this process's descendants."""
    if ctypes.CDLL(None, use_errno=True).prctl(PR_SET_CHILD_SUBREAPER, *map(ctypes.c_ulong, (1, 0, 0, 0))):
        raise OSError(ctypes.get_errno(), "cannot become a subreaper")


class Stopwatch:
    """Counts the CPU time of all of the benchmark's descendants, running or ended, except for the excluded servers."""

    def __init__(self, excluded: Sequence[Server] = ()) -> None:
        self.excluded = excluded
        self.cpu_before = self.read_cpu()
        self.started = time.monotonic()

    def read_cpu(self) -> float:
        ended = resource.getrusage(resource.RUSAGE_CHILDREN)
        running = sum(map(own_cpu_seconds, find_descendants(os.getpid())))
        excluded = sum(cpu_seconds(server.process.pid) for server in self.excluded)
        return ended.ru_utime + ended.ru_stime + running - excluded

    def read(self) -> Cost:
        wall = time.monotonic() - self.started
        return Cost(self.read_cpu() - self.cpu_before, wall)


def measure_command(
    command: Sequence[str | Path], directory: Path, expected: str, excluded: Sequence[Server] = ()
) -> Cost:
    """The command must print the expected text."""
    stopwatch = Stopwatch(excluded)
    output = run_command(command, directory)
    cost = stopwatch.read()
    if expected not in output:
        raise SystemExit(f"{command} did not print {expected!r}:\n{output[-4000:]}")
    return cost


def check(subject: str, actual: object, expected: object) -> None:
    if actual != expected:
        raise SystemExit(f"{subject}: expected {expected!r:.500}, but got {actual!r:.500}")


def report_costs(
    report: Report, name: str, unit: Unit, costs: list[Cost], yardstick: str, yardstick_costs: list[Cost]
) -> None:
    times = [cost.cpu * unit.per_second for cost in costs]
    yardstick_times = [cost.cpu * unit.per_second for cost in yardstick_costs]
    ratio = report.ratio(f"{name}_ratio", times, yardstick_times)
    report.values(name, times, unit.digits, f"{unit.name} of CPU time, {ratio} x {yardstick}")
    if unit.has_wall_time:
        wall_times = [cost.wall * unit.per_second for cost in costs]
        report.values(f"{name}_wall", wall_times, unit.digits, f"{unit.name} of wall time")
    report.values(f"{name}_yardstick", yardstick_times, unit.digits, f"{unit.name} of CPU time for {yardstick}")


def compare_costs(
    report: Report,
    name: str,
    unit: Unit,
    rounds: int,
    measure: Callable[[], Cost],
    yardstick: str,
    measure_yardstick: Callable[[], Cost],
) -> None:
    costs = alternate(rounds, {name: measure, yardstick: measure_yardstick})
    report_costs(report, name, unit, costs[name], yardstick, costs[yardstick])
