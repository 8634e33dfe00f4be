"""Sends HTTP requests with wrk, each with a new id, to 512 keys in turn."""

import itertools
import json
import os
import re
import subprocess
import time
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from pairs import CpuMeter, Side
from processes import Server
from report import Round

SCRIPT = Path(__file__).resolve().with_name("load.lua")
CONNECTIONS = 64
IDLE_PAUSE_MS = 20
TIMEOUT_SECONDS = 60
_RUN_NUMBERS = itertools.count()


@dataclass(frozen=True)
class Service:
    """A running system. `servers` count as its memory, which excludes `database`."""

    servers: list[Server]
    port: int
    headers: dict[str, str]
    completed: Callable[[], int] | None = None
    database: Server | None = None

    def all_servers(self) -> list[Server]:
        return self.servers + ([self.database] if self.database else [])


@dataclass(frozen=True)
class Route:
    """Takes one message per request. `$KEY` and `$ID` in the path, the body and the service's headers are replaced."""

    path: str
    body: object
    # A Lua pattern.
    response: str
    # Whether the response comes before the handler has run.
    is_send: bool = False


def run_wrk(
    route: Route, service: Service, connections: int, seconds: float, pause_ms: int
) -> tuple[int, float, float]:
    """Returns the number of responses, and their p50 and p99 in milliseconds."""
    lines = [route.path, json.dumps(route.body), *(f"{name}: {value}" for name, value in service.headers.items())]
    environment = os.environ | {"REQUEST": "\n".join(lines), "RESPONSE": route.response, "PAUSE_MS": str(pause_ms)}
    limit = int(seconds) + TIMEOUT_SECONDS
    command = ["wrk", "-t1", f"-c{connections}", f"-d{limit}s", f"--timeout={TIMEOUT_SECONDS}s", "-s", str(SCRIPT)]
    command += [f"http://127.0.0.1:{service.port}", "--", str(next(_RUN_NUMBERS)), str(connections), str(seconds)]
    started = time.monotonic()
    result = subprocess.run(command, env=environment, stdout=subprocess.PIPE, text=True)
    if result.returncode or "Socket errors" in result.stdout or time.monotonic() - started >= limit:
        log = service.servers[0].log.read_text()[-4000:]
        raise SystemExit(f"requests to {route.path} failed or timed out:\n{result.stdout}\n{log}")
    [(count, p50, p99)] = re.findall(r"result (\d+) (\S+) (\S+)", result.stdout)
    return int(count), float(p50), float(p99)


def measure(service: Service, route: Route, connections: int, seconds: float, pause_ms: int = 0) -> Round:
    """The rate is messages over the time until the last has run. Latency is the time until the response."""
    completed = service.completed if route.is_send else None
    before = completed() if completed else 0
    cpu = CpuMeter(service.servers)
    started = time.monotonic()
    count, p50, p99 = run_wrk(route, service, connections, seconds, pause_ms)
    if completed:
        service.servers[0].wait_until(lambda: completed() - before >= count)
    rate = count / (time.monotonic() - started)
    cpu_us = cpu.seconds() * 1e6 / count
    peak = sum(server.peak_mib() for server in service.servers)
    pss = sum(server.pss_mib() for server in service.servers)
    return Round(rate, p50, p99, peak, pss, cpu_us)


def saturate(service: Service, route: Route, seconds: float, connections: int = CONNECTIONS) -> Side:
    return Side(service.all_servers(), partial(measure, service, route, connections, seconds))


def probe(service: Service, route: Route, seconds: float) -> Side:
    """One request at a time on one connection, with a pause in which the server becomes idle."""
    return Side(service.all_servers(), partial(measure, service, route, 1, seconds, IDLE_PAUSE_MS))
