"""Throughput on new installations, against the earlier binary that SPRAG_BASELINE_BINARY names."""

import os
from argparse import Namespace
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from application import CALL, SEND, sprag_workflow, start_sprag
from components import POSTGRES_ENGINE, configure, create_job, run_handler
from load import saturate
from pairs import Side, alternate_running
from postgres import start_postgres_server
from report import Report
from workload import Backlogs, Workload

VARIABLE = "SPRAG_BASELINE_BINARY"
# The handler and the request of each workload over HTTP.
REQUESTS = {"sends": ("counter", SEND), "calls": ("counter", CALL), "workflows": ("workflow", sprag_workflow(3))}
BACKLOGS = {"embedded": 20_000, "postgres": 8_000}


@contextmanager
def start_side(options: Namespace, sprag: Path, engine: str, workload: str) -> Iterator[Side]:
    if workload in REQUESTS:
        handler, route = REQUESTS[workload]
        with start_sprag(sprag, "rust", handler, engine) as service:
            yield saturate(service, route, options.seconds)
        return
    with ExitStack() as stack:
        database, url = stack.enter_context(start_postgres_server()) if engine == "postgres" else (None, "")
        config = (POSTGRES_ENGINE if database else "") + configure()
        host = stack.enter_context(run_handler(sprag, config, "rust", "counter", DATABASE=url))
        backlogs = Backlogs(host, Workload(BACKLOGS[engine], 512, create_job, options.quick))
        yield Side([host.server, database] if database else [host.server], backlogs.drain)


def compare(options: Namespace, report: Report) -> None:
    if VARIABLE not in os.environ:
        raise SystemExit(f"set {VARIABLE} to an earlier binary that was built with the same profile")
    earlier = Path(os.environ[VARIABLE]).resolve()
    for engine in ("embedded", "postgres"):
        for workload in (*REQUESTS, "backlog"):
            with (
                start_side(options, earlier, engine, workload) as before,
                start_side(options, options.sprag, engine, workload) as after,
            ):
                rounds = alternate_running(options.rounds, {"before": before, "after": after})
            name = f"baseline_{engine}_{workload}"
            report.rounds(f"{name}_before", rounds["before"])
            report.rounds(name, rounds["after"], ("the earlier binary", rounds["before"]))
