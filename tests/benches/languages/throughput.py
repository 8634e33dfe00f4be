"""Durable, deduplicated sends and calls to a handler that reads and writes one state key, on Sprag and on Restate."""

import json
import os
import subprocess
import tempfile
import time
from argparse import Namespace
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from statistics import median

from load import IDLE_PAUSE_MS, Target, measure_idle, measure_saturated
from processes import CONFORMANCE_CONFIG, run_conformance_host
from report import Report, Round, select_languages
from restate import start_restate

# The Restate SDK with which each handler language is compared.
SDKS = {"rust": "rust", "javascript": "node", "python": "node"}
STEPS = [{"op": "state-get", "key": "$KEY"}, {"op": "state-set", "key": "$KEY", "value": "v"}]
SEND = {"steps": STEPS, "pad": "x" * 900}
CALL = SEND | {"steps": [*STEPS, {"op": "reply", "event_type": "Updated", "body": "ok"}]}


@contextmanager
def start_sprag(sprag: Path, language: str, path: str, body: object) -> Iterator[Target]:
    """A host on the embedded engine. Requests carry an application token."""
    with run_conformance_host(sprag, CONFORMANCE_CONFIG, language) as host:
        command = [str(sprag), "token", "create", "bench", "--role", "app", "--entity", "q", "--json"]
        token = json.loads(subprocess.check_output(command, cwd=host.directory))["token"]
        headers = {"content-type": "application/json", "authorization": f"Bearer {token}"}
        yield Target([host.server], host.port, path, headers, body, host.completed)


def compare_sends(options: Namespace, report: Report) -> None:
    body = {"entity": "q", "messages": [{"type": "Conformance", "id": "$ID", "session": "$KEY", "body": SEND}]}
    peers: dict[str, list[Round]] = {}
    for language in select_languages(options, "rust", "javascript", "python"):
        if (sdk := SDKS[language]) not in peers:
            with start_restate(sdk, "/bench/$KEY/update/send", SEND) as target:
                peers[sdk] = measure_saturated(target, options.rounds)
            report.rounds(f"throughput_restate_{sdk}", peers[sdk])
        with start_sprag(options.sprag, language, "/api/send", body) as target:
            rounds = measure_saturated(target, options.rounds)
        report.rounds(f"throughput_{language}", rounds, ("Restate", peers[sdk]))


def measure_fsync() -> float:
    """The median milliseconds to sync a 4 KiB append, at the pace of idle calls, in the parent of the servers' data."""
    times = []
    with tempfile.TemporaryFile(buffering=0) as file:
        for _ in range(100):
            time.sleep(IDLE_PAUSE_MS / 1000)
            file.write(bytes(4096))
            started = time.monotonic()
            os.fdatasync(file.fileno())
            times.append((time.monotonic() - started) * 1000)
    return median(times)


def compare_calls(options: Namespace, report: Report) -> None:
    """Idle calls come first, so that no server is still writing out the results of the load."""
    for language in select_languages(options, "rust", "javascript"):
        sdk = SDKS[language]
        with start_restate(sdk, "/bench/$KEY/update", CALL) as target:
            peer_idle, peer = measure_idle(target, options.rounds), measure_saturated(target, options.rounds)
        with start_sprag(options.sprag, language, "/api/call/q?type=Conformance&session=$KEY&id=$ID", CALL) as target:
            before, idle, after = measure_fsync(), measure_idle(target, options.rounds), measure_fsync()
            rounds = measure_saturated(target, options.rounds)
        report.rounds(f"calls_restate_{sdk}", peer)
        report.rounds(f"calls_{language}", rounds, ("Restate", peer))
        report.latencies(f"idle_call_restate_{sdk}", peer_idle)
        report.latencies(f"idle_call_{language}", idle, ("Restate", peer_idle))
        report.values(f"idle_call_{language}_fsync", [before, after], 2, "ms")
        excess = [one.p50_ms - (before + after) / 2 for one in idle]
        report.values(f"idle_call_{language}_over_fsync", excess, 2, "ms")
