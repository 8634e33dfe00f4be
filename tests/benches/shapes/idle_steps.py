"""The time of one workflow step that makes an HTTP request, on an idle host, beside the time of one fsync.

Calls of a short and a long workflow alternate. Their difference excludes the start and the end of a workflow, and
includes each step's request to a server on loopback.
"""

import time
from argparse import Namespace
from statistics import median
from uuid import uuid4

from application import start_sprag
from components import JOB, configure
from disk import measure_fsync
from load import IDLE_PAUSE_MS, Service
from outgoing import start_origin
from processes import request
from report import Report, select_languages

SHORT = 1
LONG = 9
CALLS = 10


def time_workflow(service: Service, steps: int) -> float:
    """Returns the milliseconds until the call has its result."""
    token = service.headers["authorization"].removeprefix("Bearer ")
    time.sleep(IDLE_PAUSE_MS / 1000)
    started = time.monotonic()
    reply = request(service.port, f"/api/call/q?type=Notify&session={uuid4()}", JOB | {"steps": steps}, token)
    elapsed = time.monotonic() - started
    if reply != str(steps):
        raise SystemExit(f"a workflow of {steps} steps did not finish: {reply}")
    return elapsed * 1000


def time_step(service: Service) -> float:
    differences = [time_workflow(service, LONG) - time_workflow(service, SHORT) for _ in range(CALLS)]
    return median(differences) / (LONG - SHORT)


def measure(options: Namespace, report: Report, engine: str, language: str, url: str) -> None:
    steps = []
    fsyncs = []
    with start_sprag(options.sprag, language, "workflow", engine, configure(url=url)) as service:
        time_step(service)
        for _ in range(options.rounds):
            steps.append(time_step(service))
            # Consecutive steps commit about a millisecond apart.
            fsyncs.append(measure_fsync(1))
    name = f"idle_step_{engine}_{language}"
    report.values(name, steps, 2, "ms per step")
    report.values(f"{name}_fsync", fsyncs, 2, "ms")
    report.values(f"{name}_over_fsync", [step - fsync for step, fsync in zip(steps, fsyncs, strict=True)], 2, "ms")


def compare(options: Namespace, report: Report) -> None:
    with start_origin() as origin:
        for engine in ("embedded", "postgres"):
            for language in select_languages(options, "rust", "javascript", "python"):
                measure(options, report, engine, language, f"http://127.0.0.1:{origin.http_port}/")
