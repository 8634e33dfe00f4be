"""Operations on thousands of messages, against an ordinary run of the same messages. Each round has a new host.

The handler, ../../handlers/sequence.rs, fails a message that is repeated or out of order.
"""

import json
from argparse import Namespace
from collections.abc import Callable
from contextlib import AbstractContextManager, closing
from functools import partial
from pathlib import Path

from components import configure, run_handler
from processes import Host, request, run_command
from report import Report
from workload import Workload, is_empty, open_file

from .costs import Cost, Stopwatch, Unit, check, compare_costs, report_costs
from .projects import call, wait_until_idle

PER_MESSAGE = Unit("µs per message", 1e6, 0)
SESSIONS = 512
PATIENCE = ["--timeout", "10m"]


def create_workload(total: int, sessions: int, is_gated: Callable[[int], bool] = lambda _: False) -> Workload:
    def content(_session: str, number: int) -> dict[str, object]:
        return {"type": "Work", "body": {"position": number // sessions, "gated": is_gated(number)}}

    return Workload(total, sessions, content, quick=False)


def start(sprag: Path) -> AbstractContextManager[Host]:
    return run_handler(sprag, configure(), "rust", "sequence")


def wait_until_drained(host: Host, count: int, outcome: str = "completed") -> None:
    """First watches the broker's file, because each poll of the metrics adds to the host's CPU time."""
    with closing(open_file(host)) as file:
        host.server.wait_until(lambda: is_empty(file), 0.02)
    host.server.wait_until(lambda: host.processed(outcome) >= count)


def open_gate(host: Host) -> None:
    check("the reply to Open", call(host, "Open", {}, "q", "operator"), None)


def verify(host: Host, workload: Workload, other_messages: int = 0) -> None:
    """Checks the number of completed messages, and the count that the handler has stored for the first session."""
    check("completed messages", host.completed(), workload.total + other_messages)
    in_first_session = len(range(0, workload.total, workload.sessions))
    check("the first session's count", call(host, "Count", {}, "q", "s0"), in_first_session)


def measure_backlog(sprag: Path, workload: Workload) -> Cost:
    with start(sprag) as host:
        workload.fill_paused(host, host)
        wait_until_idle(host)
        stopwatch = Stopwatch()
        request(host.port, "/api/endpoints/q/resume", {}, host.token)
        wait_until_drained(host, workload.total)
        cost = stopwatch.read()
        verify(host, workload)
    return cost.per(workload.total)


def measure_parked(sprag: Path, workload: Workload) -> Cost:
    """The first message fails, and the others are parked behind it."""
    with start(sprag) as host:
        workload.send(host, range(workload.total))
        host.server.wait_until(lambda: host.processed("deferred") == workload.total - 1)
        open_gate(host)
        wait_until_idle(host)
        stopwatch = Stopwatch()
        run_command([sprag, "resubmit", "m0", "--no-wait"], host.directory)
        wait_until_drained(host, workload.total + 1)
        cost = stopwatch.read()
        verify(host, workload, other_messages=1)
    return cost.per(workload.total)


def compare_parked(options: Namespace, report: Report, name: str) -> None:
    total = 500 if options.quick else 10_000
    parked = partial(measure_parked, options.sprag, create_workload(total, 1, lambda number: number == 0))
    backlog = partial(measure_backlog, options.sprag, create_workload(total, 1))
    compare_costs(report, name, PER_MESSAGE, options.rounds, parked, "a backlog", backlog)


def measure_resubmission(sprag: Path, workload: Workload) -> tuple[Cost, Cost]:
    """Returns the cost of sending and failing a message, and that of resubmitting it."""
    with start(sprag) as host:
        wait_until_idle(host)
        stopwatch = Stopwatch()
        workload.send(host, range(workload.total))
        wait_until_drained(host, workload.total, "failed")
        first_run = stopwatch.read()
        [group] = json.loads(run_command([sprag, "events", "groups", "--json"], host.directory))["items"]
        check("failed events", group["count"], workload.total)
        open_gate(host)
        wait_until_idle(host)
        stopwatch = Stopwatch()
        run_command([sprag, "resubmit", "--group", group["key"], *PATIENCE], host.directory)
        wait_until_drained(host, workload.total + 1)
        resubmission = stopwatch.read()
        verify(host, workload, other_messages=1)
    return first_run.per(workload.total), resubmission.per(workload.total)


def compare_resubmission(options: Namespace, report: Report, name: str) -> None:
    total = 500 if options.quick else 10_000
    # A failure blocks its session, so each message has its own.
    workload = create_workload(total, total, lambda _: True)
    first_runs, resubmissions = zip(
        *(measure_resubmission(options.sprag, workload) for _ in range(options.rounds)), strict=True
    )
    report_costs(report, name, PER_MESSAGE, list(resubmissions), "the first run", list(first_runs))


def measure_send(sprag: Path, workload: Workload, arguments: list[str]) -> Cost:
    with start(sprag) as host:
        lines = (json.dumps(workload.message(number)) + "\n" for number in range(workload.total))
        (host.directory / "messages.jsonl").write_text("".join(lines))
        wait_until_idle(host)
        stopwatch = Stopwatch()
        run_command([sprag, "send", "q", "--file", "messages.jsonl", *arguments], host.directory)
        wait_until_drained(host, workload.total)
        cost = stopwatch.read()
        verify(host, workload)
    return cost.per(workload.total)


def compare_send_wait(options: Namespace, report: Report, name: str) -> None:
    send = partial(measure_send, options.sprag, create_workload(200 if options.quick else 2_000, SESSIONS))
    waiting = partial(send, ["--wait", *PATIENCE])
    compare_costs(report, name, PER_MESSAGE, options.rounds, waiting, "send --file and the run", partial(send, []))
