"""The PostgreSQL engine against Graphile Worker and DBOS: 1 KB messages in 512 ordered keys, deduplicated, with one
state update each.

Every round has a new server. The rate is that of draining a backlog, without the consumer's startup. Latency is
measured afterwards, from the start of one send until its update is committed. Memory excludes PostgreSQL.
"""

import os
import shutil
import subprocess
import time
from argparse import Namespace
from pathlib import Path
from statistics import median

from backlog import content
from meter import SESSIONS, start_database
from postgres import start_postgres
from processes import ROOT, install_node, install_packages, request, run_conformance_host
from report import Report, Round, select_languages
from workload import Workload, measure_latency, measure_node

HERE = Path(__file__).resolve().parent
TOOLS = ROOT / ".work/job-queues"
PACKAGES = ["graphile-worker@0.18.0", "@dbos-inc/dbos-sdk@5.3.0", "pg@8.16.3"]
LIBRARIES = {"graphile": "Graphile Worker", "dbos": "DBOS"}
# The libraries get fewer messages, so that their rounds are not many times longer.
SPRAG_MESSAGES, LIBRARY_MESSAGES = SESSIONS * 40, SESSIONS * 10
CONFIG = """
    host.engine = "db"
    store.db = { kind = "postgres", url = "env:DATABASE" }
    queue = [{ name = "q", requires_session = true }]
    endpoint = [{ name = "q", source.queue = "q", inbox = {} }]
    handler.h = { grant = ["state", "http:127.0.0.1"], config = {} }
"""


def measure_library(options: Namespace, library: str) -> Round:
    """Another process fills the queue, so that the jobs it holds do not count as the consumer's memory."""
    workload = Workload(LIBRARY_MESSAGES, SESSIONS, content, options.quick)
    script, sizes = [TOOLS / "jobs.mjs", library], [workload.total, SESSIONS, workload.probes]
    with start_postgres() as url:
        environment = {"DATABASE": url, "DO_NOT_TRACK": "1"}
        fill = [install_node(), *script, "fill", *sizes]
        subprocess.run(list(map(str, fill)), env=os.environ | environment, check=True, timeout=600)
        return measure_node([*script, "work", *sizes], environment)


def measure_sprag(options: Namespace, language: str) -> Round:
    workload = Workload(SPRAG_MESSAGES, SESSIONS, content, options.quick)
    with (
        start_database() as database,
        run_conformance_host(options.sprag, CONFIG, language, DATABASE=database.url) as host,
    ):

        def probe(index: int) -> None:
            number = workload.total + index
            workload.send(host, range(number, number + 1))
            row = f"endpoint = 'q' AND key = 's{number % SESSIONS}' AND value = '{number}'"
            host.server.wait_until(lambda: database.query(f"SELECT count(*) FROM sprag_state WHERE {row}")[0], 0.0002)

        workload.fill_paused(host, host)
        started = time.monotonic()
        request(host.port, "/api/endpoints/q/resume", {}, host.token)
        host.server.wait_until(lambda: host.completed() >= workload.total)
        rate = workload.total / (time.monotonic() - started)
        return Round(rate, *measure_latency(probe, workload.probes), host.server.peak_mib(), host.server.pss_mib())


def compare(options: Namespace, report: Report) -> None:
    install_packages(TOOLS, PACKAGES)
    for script in ("jobs.mjs", "measure.mjs"):
        shutil.copy(HERE / script, TOOLS)
    peers = []
    for library, title in LIBRARIES.items():
        rounds = [measure_library(options, library) for _ in range(options.rounds)]
        report.rounds(f"job_queues_{library}", rounds)
        peers.append((title, rounds))
    fastest = max(peers, key=lambda peer: median(one.rate for one in peer[1]))
    for language in select_languages(options, "rust", "javascript"):
        rounds = [measure_sprag(options, language) for _ in range(options.rounds)]
        report.rounds(f"job_queues_{language}", rounds, fastest)
