"""The CPU time of one of 999 parallel branches of a JavaScript workflow, against that of one of 100.

Each width has a host of its own with a memory budget of 512 MiB, which runs one workflow at a time.
"""

import threading
from argparse import Namespace
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from uuid import uuid4

from application import start_sprag
from load import Service
from pairs import CpuMeter, alternate
from processes import request
from providers import configure, start_provider
from report import Report

NARROW = 100
WIDE = 999
# The branches of a round.
BRANCHES = 2_000
SHAPES = ("empty", "request", "chain", "call")
SAMPLE_SECONDS = 0.05


def run_workflow(service: Service, shape: str, width: int, provider: int) -> None:
    token = service.headers["authorization"].removeprefix("Bearer ")
    session = str(uuid4())
    body = {"shape": shape, "width": width, "url": f"http://127.0.0.1:{provider}/delay/0", "id": session}
    reply = request(service.port, f"/api/call/q?type=Work&session={session}&timeout=55s", body, token)
    if reply != str(width):
        raise SystemExit(f"a workflow of {width} branches did not finish: {reply}")


def measure_round(service: Service, shape: str, width: int, provider: int) -> float:
    """Returns the host's microseconds of CPU time per branch."""
    workflows = BRANCHES // width
    meter = CpuMeter(service.servers)
    for _ in range(workflows):
        run_workflow(service, shape, width, provider)
    return meter.seconds() * 1e6 / (workflows * width)


@contextmanager
def sample_memory(service: Service) -> Iterator[list[float]]:
    """Yields a list that gets the host's PSS in MiB. Peak RSS would count the interpreter once for each instance."""
    samples = [service.servers[0].pss_mib()]
    done = threading.Event()

    def sample() -> None:
        while not done.wait(SAMPLE_SECONDS):
            samples.append(service.servers[0].pss_mib())

    sampler = threading.Thread(target=sample)
    sampler.start()
    try:
        yield samples
    finally:
        done.set()
        sampler.join()


def compare_widths(options: Namespace, report: Report, shape: str, provider: int) -> None:
    config = f'host.memory = "512MiB"\n{configure(provider)}'
    with ExitStack() as stack:
        sides = {}
        peaks = {}
        for width in (NARROW, WIDE):
            service = stack.enter_context(start_sprag(options.sprag, "javascript", "wide_workflow", config=config))
            sides[width] = partial(measure_round, service, shape, width, provider)
            # Reading the PSS slows the host, so this round is also the warm-up, whose time is not counted.
            with sample_memory(service) as samples:
                sides[width]()
            peaks[width] = max(samples)
        rounds = alternate(options.rounds, sides)
    for width in (NARROW, WIDE):
        peak = report.save(f"wide_{shape}_{width}_peak_mib", [peaks[width]])
        report.values(f"wide_{shape}_{width}", rounds[width], 0, f"µs of CPU time per branch; peak PSS {peak:.0f} MiB")
    ratios = [wide / narrow for wide, narrow in zip(rounds[WIDE], rounds[NARROW], strict=True)]
    report.values(f"wide_{shape}_ratio", ratios, 2, f"x the CPU time among {NARROW}")


def compare(options: Namespace, report: Report) -> None:
    with start_provider() as provider:
        for shape in SHAPES:
            compare_widths(options, report, shape, provider)
