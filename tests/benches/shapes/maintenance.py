"""`sprag forget` and `sprag move` on an embedded engine with a backlog of 1 KB messages, at two sizes."""

import os
import signal
import subprocess
import time
from argparse import Namespace
from pathlib import Path

from cluster import ENGINE, fill_paused
from meter import start_database
from processes import Host, request, run_host
from report import Report

QUEUE = """
    queue = [{ name = "q", requires_session = true }]
    endpoint = [{ name = "q", source.queue = "q", inbox = {} }]
"""


def measure_erasure(sprag: Path, host: Host) -> tuple[float, float, int]:
    """Sends throughout an erasure. Returns its seconds, those of the slowest send, and the number of sends."""
    command: list[str | Path] = [sprag, "forget", "--session", "nobody", "--reason", "benchmark", "--yes"]
    message = {"entity": "q", "messages": [{"type": "Count", "session": "probe", "body": "1"}]}
    started, waits = time.monotonic(), []
    with subprocess.Popen(command, cwd=host.directory, stdout=subprocess.DEVNULL) as erasure:
        while erasure.poll() is None:
            sent = time.monotonic()
            request(host.port, "/api/send", message, host.token)
            waits.append(time.monotonic() - sent)
            time.sleep(0.05)
    if erasure.returncode:
        raise SystemExit("sprag forget failed")
    return time.monotonic() - started, max(waits), len(waits)


def measure_move(sprag: Path, directory: Path, messages: int) -> tuple[float, float]:
    """Returns the seconds and the peak RSS in MiB."""
    (directory / "sprag.toml").write_text(ENGINE + QUEUE)
    with start_database() as database:
        started = time.monotonic()
        environment = os.environ | {"DATABASE": database.url}
        move = subprocess.Popen([sprag, "move"], cwd=directory, env=environment, stdout=subprocess.DEVNULL)
        _, status, usage = os.wait4(move.pid, 0)
        seconds = time.monotonic() - started
        if status or database.query("SELECT count(*) FROM sprag_message") != [messages]:
            raise SystemExit(f"sprag move did not copy all {messages} messages")
    return seconds, usage.ru_maxrss / 1024


def compare(options: Namespace, report: Report) -> None:
    for total in (10_000, 100_000) if options.quick else (100_000, 1_000_000):
        with run_host(options.sprag, 'handler.h.grant = ["state"]' + QUEUE, "test-counter") as host:
            fill_paused([host], total)
            erasures = [measure_erasure(options.sprag, host) for _ in range(options.rounds)]
            host.server.process.send_signal(signal.SIGTERM)
            host.server.process.wait()
            size = (host.directory / ".sprag/engine.db").stat().st_size >> 20
            seconds, waits, sends = zip(*erasures, strict=True)
            report.values(f"forget_{total}", list(seconds), 1, f"s for an engine.db of {size:,} MiB")
            report.values(f"forget_{total}_pause", list(waits), 1, "s for the slowest send")
            moves = [measure_move(options.sprag, host.directory, total + sum(sends)) for _ in range(options.rounds)]
            report.values(f"move_{total}", [seconds for seconds, _ in moves], 1, "s")
            report.values(f"move_{total}_peak_mib", [peak for _, peak in moves], 0, "MiB")
