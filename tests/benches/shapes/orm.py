"""A job with one read and one write, in a component and in a DBOS transaction: with Drizzle, and with SQLAlchemy.

Both sides drain the same backlog of 1 KB jobs for 512 ordered accounts, on a new server in every round. They are timed
from the table, between 25% and 90% of the backlog, which leaves out their startup. Memory and CPU time exclude
PostgreSQL.
"""

import os
import shutil
import subprocess
import tempfile
import time
from argparse import Namespace
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

from components import JOB, SOURCES
from meter import SESSIONS, Database, start_database
from pairs import CpuMeter, alternate
from processes import ROOT, Host, Server, install_node, install_packages, request, run_host, serve
from report import Report, Round, select_languages
from workload import Workload

HERE = Path(__file__).resolve().parent
TOOLS = ROOT / ".work/orm"
JOBS_PER_ACCOUNT = {"javascript": 16, "python": 4}
JOB_PACKAGES = ["drizzle-orm@0.45.4", "pg@8.23.1"]
# The latest data source imports functions that version 5 of the SDK lacks.
DBOS_PACKAGES = ["@dbos-inc/dbos-sdk@4.27.6", "@dbos-inc/drizzle-datasource@4.27.6"]
WORKER_PACKAGES = ["ws@8.23.4"]
SQLALCHEMY = "sqlalchemy==2.1.10"
PYTHON_PACKAGES = [SQLALCHEMY, "psycopg[binary]==3.3.11", "dbos==3.9.0", "websockets==17.4", "httpx"]
ENVIRONMENT = {"DO_NOT_TRACK": "1", "PYTHONPATH": f"{ROOT / 'host/clients/python'}:{SOURCES / 'orm'}"}
SCHEMA = f"""
    CREATE TABLE accounts (id text PRIMARY KEY, balance int NOT NULL);
    INSERT INTO accounts SELECT 's' || number, 0 FROM generate_series(0, {SESSIONS - 1}) number;
    ANALYZE accounts;
    CREATE ROLE handlers;
    GRANT SELECT, UPDATE ON accounts TO handlers
"""
CONFIG = """
    host.engine = "db"
    store.db = { kind = "postgres", url = "env:DATABASE", sql_role = "handlers" }
    endpoint = [{ name = "q", inbox = { mode = "transaction" } }]
    handler.h = { grant = ["sql:db"], config = {}, env = { DATABASE_URL = "env:DATABASE" } }
"""


def create_job(session: str, _number: int) -> dict[str, object]:
    return {"type": "Work", "body": JOB | {"account": session}}


@contextmanager
def start_accounts(jobs: int) -> Iterator[Database]:
    """Checks afterwards that this many jobs have taken effect."""
    with start_database("(SELECT balance AS applied, 0 AS misplaced FROM accounts) counters") as database:
        database.query(f"{SCHEMA}; SELECT 1")
        yield database
        if database.applied() != jobs:
            raise SystemExit(f"{jobs} jobs added {database.applied()} to the balances")


def install_peer(language: str) -> list[object]:
    """Returns the command of the DBOS program. Its last word is the script."""
    if language == "javascript":
        install_packages(TOOLS, JOB_PACKAGES + DBOS_PACKAGES + WORKER_PACKAGES)
        shutil.copy(SOURCES / "orm/job.mjs", TOOLS)
        return [install_node(), shutil.copy(HERE / "orm_peer.mjs", TOOLS)]
    environment = TOOLS / "python"
    stamp = environment / "installed"
    if not stamp.exists() or stamp.read_text().split() != PYTHON_PACKAGES:
        subprocess.run([ROOT / "tests/scripts/make-venv", environment, *PYTHON_PACKAGES], check=True)
        stamp.write_text("\n".join(PYTHON_PACKAGES))
    return [environment / "bin/python", "-B", HERE / "orm_peer.py"]


def build_component(sprag: Path, language: str, directory: Path) -> Path:
    # The imports of samples/bank, so that no further interpreter is prepared.
    new = [str(sprag), "new", "orm", "--lang", language, "--with", "sql,config"]
    subprocess.run(new, cwd=directory, check=True, stdout=subprocess.DEVNULL)
    project = directory / "orm"
    for name in ("handler.js", "job.mjs") if language == "javascript" else ("handler.py", "job.py"):
        shutil.copy(SOURCES / "orm" / name, project)
    if language == "javascript":
        install_packages(project, JOB_PACKAGES)
    else:
        (project / "requirements.txt").write_text(SQLALCHEMY)
    subprocess.run([sprag, "build"], cwd=project, check=True, stdout=subprocess.DEVNULL)
    component = project / "handlers/orm.wasm"
    # This host fills the code cache, so that compilation does not count as a measured host's memory.
    with start_accounts(0) as database, start_sprag(sprag, component, database):
        return component


@contextmanager
def start_sprag(sprag: Path, component: Path, database: Database) -> Iterator[Host]:
    with run_host(sprag, CONFIG, component, DATABASE=database.url) as host:
        host.wait_for_handler("Work")
        yield host


def time_drain(database: Database, total: int, servers: list[Server]) -> Round:
    database.wait_for(total // 4, servers[0])
    first = database.applied()
    cpu = CpuMeter(servers)
    database.wait_for(total * 9 // 10, servers[0])
    count = database.applied() - first
    rate = count / (time.monotonic() - cpu.started)
    cpu_us = cpu.seconds() * 1e6 / count
    database.verify(total, servers[0])
    return Round(rate, None, None, servers[0].peak_mib(), cpu_us=cpu_us)


def drain_host(database: Database, workload: Workload, host: Host, *others: Server) -> Round:
    workload.fill_paused(host, host)
    database.query("ANALYZE; CHECKPOINT; SELECT 1")
    request(host.port, "/api/endpoints/q/resume", {}, host.token)
    return time_drain(database, workload.total, [host.server, *others])


def measure_component(sprag: Path, component: Path, workload: Workload) -> Round:
    with start_accounts(workload.total) as database, start_sprag(sprag, component, database) as host:
        return drain_host(database, workload, host)


def measure_dbos(command: list[object], total: int) -> Round:
    with start_accounts(total) as database, tempfile.TemporaryDirectory() as directory:
        environment = ENVIRONMENT | {"DATABASE": database.url}
        fill = list(map(str, [*command, "fill", total, SESSIONS]))
        subprocess.run(fill, env=os.environ | environment, check=True, timeout=600)
        database.query("ANALYZE; CHECKPOINT; SELECT 1")
        with serve([*command, "serve"], Path(directory, "log"), environment) as peer:
            return time_drain(database, total, [peer])


def compare_with_dbos(
    options: Namespace, report: Report, part: str, language: str, measure: Callable[[Workload], Round]
) -> None:
    total = SESSIONS * (2 if options.quick else JOBS_PER_ACCOUNT[language])
    sides = {"sprag": partial(measure, Workload(total, SESSIONS, create_job, quick=False))}
    if not options.no_peer:
        sides["dbos"] = partial(measure_dbos, install_peer(language), total)
    rounds = alternate(options.rounds, sides)
    if not options.no_peer:
        report.rounds(f"{part}_dbos_{language}", rounds["dbos"])
    report.rounds(f"{part}_{language}", rounds["sprag"], None if options.no_peer else ("DBOS", rounds["dbos"]))


def select_job_languages(options: Namespace) -> tuple[str, ...]:
    if options.language not in (None, *JOBS_PER_ACCOUNT):
        raise SystemExit(f"there is no ORM job in {options.language}; choose {' or '.join(JOBS_PER_ACCOUNT)}")
    return select_languages(options, *JOBS_PER_ACCOUNT)


def compare(options: Namespace, report: Report) -> None:
    for language in select_job_languages(options):
        with tempfile.TemporaryDirectory() as directory:
            component = build_component(options.sprag, language, Path(directory))
            compare_with_dbos(options, report, "orm", language, partial(measure_component, options.sprag, component))
