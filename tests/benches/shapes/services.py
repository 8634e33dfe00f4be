"""The job of the `orm` benchmark in a service handler with `once`, against DBOS.

CPU time includes the host and the application. Memory is the host's, or that of DBOS's process.
"""

import base64
import os
import shutil
import socket
import tempfile
from argparse import Namespace
from functools import partial
from pathlib import Path

import orm
from processes import ROOT, free_port, run_host, serve
from report import Report, Round
from workload import Workload

PROGRAMS = Path(__file__).resolve().parents[1] / "services"
CONFIG = """
    host.engine = "db"
    store.db = { kind = "postgres", url = "env:DATABASE" }
    endpoint = [{ name = "q" }]
    handler.h = { url = "env:SERVICE", secret = "env:SECRET" }
"""


def install_service(language: str) -> list[object]:
    """Returns its command. It shares the peer's packages."""
    interpreter = orm.install_peer(language)[:-1]
    if language == "python":
        return [*interpreter, PROGRAMS / "service.py"]
    shutil.copytree(ROOT / "host/clients/typescript", orm.TOOLS / "node_modules/@sprag/client", dirs_exist_ok=True)
    return [*interpreter, shutil.copy(PROGRAMS / "service.mjs", orm.TOOLS)]


def measure_sprag(sprag: Path, command: list[object], workload: Workload) -> Round:
    port = free_port()
    with orm.start_accounts(workload.total) as database, tempfile.TemporaryDirectory() as directory:
        secret = base64.b64encode(os.urandom(32)).decode()
        url = f"http://127.0.0.1:{port}/"
        environment = orm.ENVIRONMENT | {"DATABASE": database.url, "SECRET": secret, "SERVICE": url}
        with (
            serve([*command, port], Path(directory, "log"), environment) as service,
            run_host(sprag, CONFIG, None, **environment) as host,
        ):
            service.wait_until(lambda: socket.create_connection(("127.0.0.1", port)).close() is None)
            return orm.drain_host(database, workload, host, service)


def compare(options: Namespace, report: Report) -> None:
    for language in orm.select_job_languages(options):
        measure = partial(measure_sprag, options.sprag, install_service(language))
        orm.compare_with_dbos(options, report, "services", language, measure)
