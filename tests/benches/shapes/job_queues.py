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
from functools import partial
from pathlib import Path

from components import POSTGRES_ENGINE, configure, create_job, run_handler
from dbos import PACKAGES, TOOLS
from meter import SESSIONS, start_database
from pairs import alternate
from postgres import start_postgres
from processes import install_node, install_packages, request
from report import Report, Round, select_languages
from workload import Workload, measure_latency, measure_node

HERE = Path(__file__).resolve().parent
LIBRARIES = ("dbos", "graphile")
# The libraries get fewer messages, so that their rounds are not many times longer.
SPRAG_MESSAGES, LIBRARY_MESSAGES = SESSIONS * 40, SESSIONS * 10


def measure_library(options: Namespace, library: str) -> Round:
    """Another process fills the queue, so that the jobs it holds do not count as the consumer's memory."""
    workload = Workload(LIBRARY_MESSAGES, SESSIONS, create_job, options.quick)
    script, sizes = [TOOLS / "jobs.mjs", library], [workload.total, SESSIONS, workload.probes]
    with start_postgres() as url:
        environment = {"DATABASE": url, "DO_NOT_TRACK": "1"}
        fill = [install_node(), *script, "fill", *sizes]
        subprocess.run(list(map(str, fill)), env=os.environ | environment, check=True, timeout=600)
        return measure_node([*script, "work", *sizes], environment)


def measure_sprag(options: Namespace, language: str) -> Round:
    workload = Workload(SPRAG_MESSAGES, SESSIONS, create_job, options.quick)
    with (
        start_database() as database,
        run_handler(options.sprag, POSTGRES_ENGINE + configure(), language, "counter", DATABASE=database.url) as host,
    ):

        def probe(index: int) -> None:
            number = workload.total + index
            workload.send(host, range(number, number + 1))
            row = f"endpoint = 'q' AND key = 's{number % SESSIONS}' AND value = '{number // SESSIONS + 1}'"
            host.server.wait_until(lambda: database.query(f"SELECT count(*) FROM sprag_state WHERE {row}")[0], 0.0002)

        workload.fill_paused(host, host)
        started = time.monotonic()
        request(host.port, "/api/endpoints/q/resume", {}, host.token)
        host.server.wait_until(lambda: host.completed() >= workload.total, 0.02)
        rate = workload.total / (time.monotonic() - started)
        pss = host.server.pss_mib()
        return Round(rate, *measure_latency(probe, workload.probes), host.server.peak_mib(), pss)


def compare(options: Namespace, report: Report) -> None:
    install_packages(TOOLS, PACKAGES)
    for script in ("jobs.mjs", "measure.mjs"):
        shutil.copy(HERE / script, TOOLS)
    languages = select_languages(options, "rust", "javascript")
    libraries = () if options.no_peer else LIBRARIES
    sides = [(language, partial(measure_sprag, options, language)) for language in languages]
    for position, library in zip((1, 3), libraries, strict=False):
        sides.insert(position, (library, partial(measure_library, options, library)))
    rounds = alternate(options.rounds, dict(sides))
    for name in (*libraries, *languages):
        baseline = ("DBOS", rounds["dbos"]) if libraries and name != "dbos" else None
        report.rounds(f"job_queues_{name}", rounds[name], baseline)
