"""The time of a `sprag invoke` process that runs an empty Rust handler."""

import subprocess
import tempfile
import time
from argparse import Namespace

from processes import ROOT
from report import Report

RUNS = 20


def report_time(options: Namespace, report: Report) -> None:
    """An additional first run fills the code cache."""
    command = [options.sprag, "invoke", ROOT / "guests/out/test-noop.wasm", "--type", "T", "--body", "ok"]
    times = []
    with tempfile.TemporaryDirectory() as directory:
        for _ in range(RUNS + 1):
            started = time.monotonic()
            subprocess.run(command, cwd=directory, check=True, capture_output=True)
            times.append((time.monotonic() - started) * 1000)
    report.values("invoke_rust", times[1:], 1, "ms")
