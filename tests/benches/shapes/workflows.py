"""The cost of long workflows and of waiting ones, with the handlers of guests/workflows, on both engines.

A long workflow is a call that runs consecutive empty steps. A waiting one has run a step, and waits for a signal with a
timeout. Memory is the host's PSS, without PostgreSQL's, and without the kernel's cache of the embedded engine's file.
Any traffic fills the host's bounded caches, so a second host runs as many workflows that end after their step.
"""

import json
import subprocess
import time
from argparse import Namespace
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from uuid import uuid4

from postgres import start_postgres
from processes import Host, request, run_host
from report import Report, select_languages
from workload import BATCH

ENGINES = ("embedded", "postgres")
# The Rust handler imports SQL, which needs a role and the transaction inbox. No measured step uses it.
POSTGRES = """
    host.engine = "db"
    store.db = { kind = "postgres", url = "env:DATABASE", sql_role = "handlers" }
"""
SHORT = 100
LONG = 1_000
MAX_RATIO = 15
MAX_GROWTH_MIB = 50
ENDING_SCRIPT = {"seq": [{"step": "prepare"}]}
WAITING_SCRIPT = {"seq": [{"step": "prepare"}, {"receive": ["Go"], "timeout": 86_400_000}]}


@contextmanager
def start_host(options: Namespace, engine: str, language: str) -> Iterator[Host]:
    database = "db" if engine == "postgres" else "embedded"
    config = f"""
        endpoint = [{{ name = "q", queries = ["Progress"], inbox.mode = "transaction" }}]
        handler.h.grant = ["state", "sql:{database}", "http:127.0.0.1"]
        handler.h.config = {{}}
    """
    with start_postgres() if engine == "postgres" else nullcontext("") as url:
        if url:
            subprocess.run(["psql", "--no-psqlrc", "--quiet", "--command=CREATE ROLE handlers", url], check=True)
            config += POSTGRES
        with run_host(options.sprag, config, f"workflows-{language}", DATABASE=url) as host:
            host.wait_for_handler("Script")
            yield host


def time_steps(host: Host, count: int) -> float:
    """Returns the milliseconds until the call has its result."""
    script = {"repeat": count, "do": {"step": "step", "value": count}}
    started = time.monotonic()
    reply = request(host.port, f"/api/call/q?type=Script&session={uuid4()}&timeout=55s", script, host.token)
    elapsed = time.monotonic() - started
    if json.loads(reply) != count:
        raise SystemExit(f"a workflow of {count} steps did not finish: {reply}")
    return elapsed * 1000


def compare_lengths(options: Namespace, report: Report, engine: str, language: str) -> None:
    with start_host(options, engine, language) as host:
        time_steps(host, SHORT)
        # Alternating spreads the machine's drift over both lengths.
        pairs = [(time_steps(host, SHORT), time_steps(host, LONG)) for _ in range(1 if options.quick else 7)]
    name = f"workflow_{engine}_{language}"
    report.values(f"{name}_{SHORT}", [short for short, _ in pairs], 0, f"ms for {SHORT} steps")
    report.values(f"{name}_{LONG}", [long for _, long in pairs], 0, f"ms for {LONG:,} steps")
    report.values(f"{name}_ratio", [long / short for short, long in pairs], 1, f"x; target: at most {MAX_RATIO}")


def start_workflows(host: Host, script: object, total: int, waiting_for: list[str]) -> None:
    for start in range(0, total, BATCH):
        numbers = range(start, min(start + BATCH, total))
        messages = [{"id": f"m{n}", "session": f"s{n}", "type": "Script", "body": script} for n in numbers]
        request(host.port, "/api/send", {"entity": "q", "messages": messages}, host.token)
        # A backlog of start messages has a cost of its own, which backlog.py measures.
        wait_for_workflow(host, numbers[-1], waiting_for)
    for number in range(0, total, total // 100):
        wait_for_workflow(host, number, waiting_for)


def wait_for_workflow(host: Host, number: int, waiting_for: list[str]) -> None:
    """Counting events would not show this, because a step may share the event of the start message."""

    def has_arrived() -> bool:
        progress = json.loads(request(host.port, f"/api/query/q?type=Progress&session=s{number}", {}, host.token))
        if progress and progress["phase"] == "failed":
            raise SystemExit(f"workflow s{number} failed: {progress}")
        return bool(progress and progress["waitingFor"] == waiting_for)

    host.server.wait_until(has_arrived)


def measure_growth(options: Namespace, engine: str, script: object, total: int, waiting_for: list[str]) -> float:
    """Returns the MiB that an idle host gains."""
    with start_host(options, engine, "rust") as host:
        time_steps(host, 1)
        idle = host.server.pss_mib()
        start_workflows(host, script, total, waiting_for)
        return host.server.pss_mib() - idle


def measure_waiting(options: Namespace, report: Report, engine: str) -> None:
    total = 2_000 if options.quick else 100_000
    # Another host compiles the handler, so that the compiler's memory does not raise the idle figure.
    with start_host(options, "embedded", "rust"):
        pass
    ended = []
    waiting = []
    for _ in range(options.rounds):
        ended.append(measure_growth(options, engine, ENDING_SCRIPT, total, []))
        waiting.append(measure_growth(options, engine, WAITING_SCRIPT, total, ["receive Go"]))
    name = f"workflow_{engine}"
    report.values(f"{name}_ended", ended, 1, f"MiB PSS more than idle, after {total:,} workflows have ended")
    report.values(f"{name}_waiting", waiting, 1, f"MiB PSS more than idle, while {total:,} workflows wait")
    costs = [with_waiting - without for with_waiting, without in zip(waiting, ended, strict=True)]
    report.values(f"{name}_waiting_cost", costs, 1, f"MiB, the difference; target: under {MAX_GROWTH_MIB}")


def compare(options: Namespace, report: Report) -> None:
    for engine in ENGINES:
        for language in select_languages(options, "rust", "javascript", "python"):
            compare_lengths(options, report, engine, language)
        measure_waiting(options, report, engine)
