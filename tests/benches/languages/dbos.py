"""A Node.js application with DBOS behind HTTP, on a PostgreSQL server of its own."""

import shutil
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from application import workflow_route
from components import JOB
from load import Route, Service
from postgres import start_postgres_server
from processes import ROOT, free_port, install_node, install_packages, serve

HERE = Path(__file__).resolve().parent
TOOLS = ROOT / ".work/job-queues"
PACKAGES = ["graphile-worker@0.18.0", "@dbos-inc/dbos-sdk@5.3.0", "pg@8.16.3"]
CALL = Route("/update/$ID/$KEY", JOB, "^%d+$")


def workflow(steps: int) -> Route:
    return workflow_route("/steps/$ID", steps)


@contextmanager
def start(with_default_pool: bool = False) -> Iterator[Service]:
    install_packages(TOOLS, PACKAGES)
    shutil.copy(HERE / "provider-steps.mjs", TOOLS)
    port = free_port()
    command = [install_node(), shutil.copy(HERE / "dbos.mjs", TOOLS), port]
    if with_default_pool:
        command.append("--default-pool")
    with (
        tempfile.TemporaryDirectory() as name,
        start_postgres_server() as (database, url),
        serve(command, Path(name, "log"), {"DATABASE": url, "DO_NOT_TRACK": "1"}) as server,
    ):
        server.wait_until(lambda: "listening" in server.log.read_text())
        yield Service([server], port, {"content-type": "application/json"}, database=database)
