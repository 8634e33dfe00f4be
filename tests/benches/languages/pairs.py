"""Alternates the rounds of the sides of a comparison, so that the machine's drift affects all of them alike."""

import os
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from functools import partial
from typing import TypeVar

from processes import Server, cpu_seconds
from report import Round

Key = TypeVar("Key")
Result = TypeVar("Result")

# In percent of one core. Servers that use less are idle.
IDLE_CPU_PERCENT = 10
IDLE_WINDOW_SECONDS = 0.5
ATTEMPTS = 3


def alternate(rounds: int, sides: Mapping[Key, Callable[[], Result]]) -> dict[Key, list[Result]]:
    """The order is reversed after each round. With more than two sides, put the baseline in the middle."""
    results: dict[Key, list[Result]] = {key: [] for key in sides}
    order = list(sides)
    for _ in range(rounds):
        for key in order:
            results[key].append(sides[key]())
        order.reverse()
    return results


@dataclass(frozen=True)
class Side:
    """Servers that keep running while the other sides are measured."""

    servers: list[Server]
    measure: Callable[[], Round]


class CpuMeter:
    def __init__(self, servers: list[Server]) -> None:
        self.servers = servers
        self.started = time.monotonic()
        self.before = self.read()

    def read(self) -> float:
        return sum(cpu_seconds(server.process.pid) for server in self.servers)

    def seconds(self) -> float:
        return self.read() - self.before

    def percent(self) -> float:
        return 100 * self.seconds() / (time.monotonic() - self.started)


def is_idle(servers: list[Server]) -> bool:
    meter = CpuMeter(servers)
    time.sleep(IDLE_WINDOW_SECONDS)
    return meter.percent() < IDLE_CPU_PERCENT


def settle(side: Side) -> None:
    """Waits until the background work and the unwritten data of a round can no longer slow the next one."""
    side.servers[0].wait_until(lambda: is_idle(side.servers), 0)
    os.sync()


def measure_undisturbed(side: Side, others: list[Side]) -> Round:
    """Repeats a round during which another side woke up, as for a compaction or a vacuum."""
    for attempt in range(1, ATTEMPTS + 1):
        meters = [CpuMeter(other.servers) for other in others]
        result = side.measure()
        percent = max((meter.percent() for meter in meters), default=0)
        settle(side)
        if percent < IDLE_CPU_PERCENT:
            break
        print(f"a waiting side used {percent:.0f}% of a core during attempt {attempt} of {ATTEMPTS}", flush=True)
        for other in others:
            settle(other)
    return replace(result, waiting_side_cpu_percent=percent)


def alternate_running(rounds: int, sides: Mapping[Key, Side]) -> dict[Key, list[Round]]:
    """Each side first runs a round that is not counted, which warms its caches and its JIT compiler."""
    measures = {}
    for key, side in sides.items():
        side.measure()
        settle(side)
        others = [other for other in sides.values() if other is not side]
        measures[key] = partial(measure_undisturbed, side, others)
    return alternate(rounds, measures)
