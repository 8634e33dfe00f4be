"""Sends HTTP requests with wrk, each with a new id, to 512 keys in turn."""

import itertools
import json
import os
import re
import subprocess
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from processes import Server
from report import Round

SCRIPT = Path(__file__).resolve().with_name("load.lua")
WARM_UP_SECONDS, SECONDS = 2, 4
CONNECTIONS = 64
IDLE_PAUSE_MS = 20
_RUN_NUMBERS = itertools.count()


@dataclass(frozen=True)
class Target:
    """A route that takes one message per request. `$KEY` and `$ID` in the path, headers and body are replaced."""

    servers: list[Server]
    port: int
    path: str
    headers: dict[str, str]
    body: object
    completed: Callable[[], int]


def run_wrk(target: Target, connections: int, seconds: int, pause_ms: int = 0) -> Round:
    """The rate is accepted messages over the time until as many have run. Latency is the time until the response."""
    lines = [target.path, json.dumps(target.body), *(f"{name}: {value}" for name, value in target.headers.items())]
    environment = os.environ | {"REQUEST": "\n".join(lines), "PAUSE_MS": str(pause_ms)}
    command = ["wrk", "-t1", f"-c{connections}", f"-d{seconds}s", "--timeout", "20s", "-s", str(SCRIPT)]
    command += [f"http://127.0.0.1:{target.port}", "--", str(next(_RUN_NUMBERS))]
    before, started = target.completed(), time.monotonic()
    output = subprocess.check_output(command, env=environment, text=True)
    sent = int(re.findall(r"(\d+) requests in", output)[0])
    if "Non-2xx" in output or "Socket errors" in output:
        raise SystemExit(f"requests failed:\n{output}")
    target.servers[0].wait_until(lambda: target.completed() - before >= sent)
    rate = sent / (time.monotonic() - started)
    p50, p99 = map(float, re.findall(r"percentiles (\S+) (\S+)", output)[0])
    peak, pss = (sum(map(measure, target.servers)) for measure in (Server.peak_mib, Server.pss_mib))
    return Round(rate, p50, p99, peak, pss)


def measure_saturated(target: Target, rounds: int) -> list[Round]:
    run_wrk(target, CONNECTIONS, WARM_UP_SECONDS)
    return [run_wrk(target, CONNECTIONS, SECONDS) for _ in range(rounds)]


def measure_idle(target: Target, rounds: int) -> list[Round]:
    """One request at a time on one connection, with a pause in which the server becomes idle."""
    run_wrk(target, 1, WARM_UP_SECONDS)
    return [run_wrk(target, 1, SECONDS, IDLE_PAUSE_MS) for _ in range(rounds)]
