"""Service handlers: a backlog of the `orm` benchmark's job against DBOS, calls to an idle worker, and idle workers.

For the backlog, CPU time includes the host and the application. Memory is the host's, or that of DBOS's process.
"""

import http.client
import json
import shutil
import time
from argparse import Namespace
from collections.abc import Iterator
from contextlib import closing, contextmanager
from functools import partial
from pathlib import Path
from statistics import median

import orm
from meter import SESSIONS, Database, start_database
from pairs import CpuMeter, alternate
from processes import ROOT, Host, Server, cpu_seconds, run_host, serve
from report import Report, Round
from workload import PROBE_GAP_SECONDS, Workload

PROGRAMS = Path(__file__).resolve().parents[1] / "services"
EMBEDDED_CONFIG = """
    endpoint = [{ name = "q" }]
    handler.h = { service = true }
"""
POSTGRES_CONFIG = f"""
    host.engine = "db"
    store.db = {{ kind = "postgres", url = "env:DATABASE" }}
    {EMBEDDED_CONFIG}
"""
CONFIGS = {"embedded": EMBEDDED_CONFIG, "postgres": POSTGRES_CONFIG}


def install_node_program(name: str) -> list[object]:
    """Returns its command. It shares the peer's packages."""
    interpreter = orm.install_peer("javascript")[:-1]
    shutil.copytree(ROOT / "host/clients/typescript", orm.TOOLS / "node_modules/@sprag/client", dirs_exist_ok=True)
    return [*interpreter, shutil.copy(PROGRAMS / name, orm.TOOLS)]


def install_service(language: str) -> list[object]:
    if language == "python":
        return [*orm.install_peer(language)[:-1], PROGRAMS / "service.py"]
    return install_node_program("service.mjs")


@contextmanager
def run_service(sprag: Path, engine: str, command: list[object], database: Database) -> Iterator[tuple[Host, Server]]:
    """A host, and an application that has connected to it."""
    with run_host(sprag, CONFIGS[engine], None, DATABASE=database.url) as host:
        variables = {"DATABASE": database.url, "SPRAG_URL": f"http://127.0.0.1:{host.port}", "SPRAG_TOKEN": host.token}
        with serve(command, host.directory / "application.log", orm.ENVIRONMENT | variables) as application:
            application.wait_until(lambda: host.has_handler("Work"))
            yield host, application


def measure_backlog(sprag: Path, command: list[object], workload: Workload) -> Round:
    with (
        orm.start_accounts(workload.total) as database,
        run_service(sprag, "postgres", command, database) as (host, application),
    ):
        return orm.drain_host(database, workload, host, application)


def compare(options: Namespace, report: Report) -> None:
    for language in orm.select_job_languages(options):
        measure = partial(measure_backlog, options.sprag, install_service(language))
        orm.compare_with_dbos(options, report, "services", language, measure)


def time_call(connection: http.client.HTTPConnection, token: str, number: int) -> tuple[float, float]:
    """Returns the milliseconds that the caller waited, and those that the job has measured itself."""
    session = f"s{number % SESSIONS}"
    body = json.dumps(orm.create_job(session, number)["body"]).encode()
    headers = {"authorization": f"Bearer {token}", "content-type": "application/json"}
    time.sleep(PROBE_GAP_SECONDS)
    started = time.perf_counter()
    connection.request("POST", f"/api/call/q?type=TimedWork&session={session}&id=c{number}", body, headers)
    response = connection.getresponse()
    reply = response.read()
    waited = (time.perf_counter() - started) * 1000
    if response.status != 200:
        raise SystemExit(f"a call was answered with {response.status}: {reply!r}")
    return waited, float(reply)


def measure_calls(sprag: Path, engine: str, command: list[object], count: int) -> dict[str, float]:
    """Returns medians in milliseconds. As many calls as are counted first warm both processes."""
    with (
        orm.start_accounts(2 * count) as database,
        run_service(sprag, engine, command, database) as (host, _),
        closing(http.client.HTTPConnection("127.0.0.1", host.port, timeout=60)) as connection,
    ):
        times = [time_call(connection, host.token, number) for number in range(2 * count)][count:]
    return {
        "call": median(call for call, _ in times),
        "job": median(job for _, job in times),
        "extra": median(call - job for call, job in times),
    }


def compare_calls(options: Namespace, report: Report) -> None:
    count = 10 if options.quick else 100
    for language in orm.select_job_languages(options):
        command = install_service(language)
        sides = {engine: partial(measure_calls, options.sprag, engine, command, count) for engine in CONFIGS}
        for engine, rounds in alternate(options.rounds, sides).items():
            for part in rounds[0]:
                report.values(f"service_{part}_{language}_{engine}", [it[part] for it in rounds], 2, "ms p50")


def report_idle_workers(options: Namespace, report: Report) -> None:
    count, seconds = (50, 2) if options.quick else (1000, 10)
    command = [*install_node_program("idle-workers.mjs"), count]
    for engine in CONFIGS:
        with start_database() as database, run_service(options.sprag, engine, command, database) as (host, workers):
            workers.wait_until(lambda: "connected" in workers.log.read_text())
            of_host, of_database = [], []
            for _ in range(options.rounds):
                meter, before = CpuMeter([host.server]), cpu_seconds(database.pid)
                time.sleep(seconds)
                of_host.append(meter.percent())
                of_database.append(100 * (cpu_seconds(database.pid) - before) / seconds)
            if workers.process.poll() is not None:
                raise SystemExit(f"the workers did not stay connected:\n{workers.log.read_text()}")
            unit = f"% of a core for {count} workers"
            report.values(f"idle_workers_{engine}", of_host, 1, f"{unit}; peak {host.server.peak_mib():.0f} MiB")
            if engine == "postgres":
                report.values("idle_workers_database", of_database, 1, unit)
