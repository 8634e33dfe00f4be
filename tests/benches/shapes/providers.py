"""JavaScript workflows whose steps each make one `fetch` to a fake provider, with default settings."""

import tempfile
import time
from argparse import Namespace
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import dbos
import restate
from application import start_sprag
from components import run_handler
from load import Route, Service, saturate
from processes import free_port, request, serve
from report import Report
from throughput import PEER, report_rates, run_rounds

HANDLER = "provider_workflow"
SPRAG_PATH = "/api/call/q?type=Work&session=$ID&id=$ID"
WAITING_RUNS = 1_000
# How long the provider has held the last request at the second reading of memory.
WAITING_SECONDS = 3


@dataclass(frozen=True)
class Shape:
    steps: int
    delay_ms: int
    callers: int
    is_parallel: bool = False

    def route(self, path: str, provider: int) -> Route:
        """Each response of the provider adds 1 to the workflow's result."""
        url = f"http://127.0.0.1:{provider}/delay/{self.delay_ms}"
        return Route(path, {"url": url, "steps": self.steps, "parallel": self.is_parallel}, f"^{self.steps}$")


SHAPES = {
    "instant": Shape(steps=3, delay_ms=0, callers=64),
    "slow": Shape(steps=3, delay_ms=500, callers=800),
    "parallel": Shape(steps=10, delay_ms=200, callers=4, is_parallel=True),
}


@contextmanager
def start_provider() -> Iterator[int]:
    """Yields its port."""
    port = free_port()
    script = Path(__file__).with_name("provider.mjs")
    with tempfile.TemporaryDirectory() as name, serve(["node", script, port], Path(name, "log"), {}) as server:
        server.wait_until(lambda: request(port, "/held"))
        yield port


def configure(provider: int) -> str:
    return f"""
        endpoint = [{{ name = "q" }}]
        handler.h = {{ grant = ["state", "http:127.0.0.1:{provider}"], config = {{}} }}
    """


@contextmanager
def start_sides(options: Namespace, engine: str, provider: int) -> Iterator[dict[str, Service]]:
    with ExitStack() as stack:
        sides = {"javascript": start_sprag(options.sprag, "javascript", HANDLER, engine, configure(provider))}
        if not options.no_peer and engine == "postgres":
            sides[PEER] = dbos.start(with_default_pool=True)
        elif not options.no_peer:
            sides[PEER] = restate.start("node", with_idempotency_key=False)
        yield {name: stack.enter_context(side) for name, side in sides.items()}


def compare(options: Namespace, report: Report, engine: str) -> None:
    peer, peer_path = ("dbos", "/requests/$ID") if engine == "postgres" else ("restate_node", "/requests/$ID/run")
    with start_provider() as provider, start_sides(options, engine, provider) as services:
        for name, shape in SHAPES.items():
            # A slow workflow takes seconds, so a round of the usual length would be mostly its start and its end.
            load = partial(saturate, seconds=2 * options.seconds, connections=shape.callers)
            ours = shape.route(SPRAG_PATH, provider)
            rounds = run_rounds(options, services, ours, shape.route(peer_path, provider), load)
            report_rates(report, f"requests_{engine}_{name}", peer, rounds, "workflows/s")


def measure_waiting_runs(sprag: Path, total: int) -> tuple[float, float, float]:
    """Returns a new host's PSS in MiB: idle, when the last run's request arrives, and after all have waited."""
    with start_provider() as provider, run_handler(sprag, configure(provider), "javascript", HANDLER) as host:
        idle = host.server.pss_mib()
        body = {"url": f"http://127.0.0.1:{provider}/hold", "steps": 1}
        messages = [{"session": f"s{number}", "type": "Work", "body": body} for number in range(total)]
        request(host.port, "/api/send", {"entity": "q", "messages": messages}, host.token)
        host.server.wait_until(lambda: int(request(provider, "/held")) == total)
        at_arrival = host.server.pss_mib()
        time.sleep(WAITING_SECONDS)
        return idle, at_arrival, host.server.pss_mib()


def report_waiting_runs(options: Namespace, report: Report) -> None:
    rounds = [measure_waiting_runs(options.sprag, WAITING_RUNS) for _ in range(options.rounds)]
    report.values("waiting_runs_idle", [idle for idle, _, _ in rounds], 0, "MiB PSS")
    report.values("waiting_runs_arrival", [arrival for _, arrival, _ in rounds], 0, "MiB PSS at the last request")
    report.values("waiting_runs", [busy for _, _, busy in rounds], 0, f"MiB PSS while {WAITING_RUNS:,} runs wait")
    sizes = [(busy - idle) * 1024 / WAITING_RUNS for idle, _, busy in rounds]
    report.values("waiting_runs_each", sizes, 0, "KiB per run")
