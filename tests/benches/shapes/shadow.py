"""The cost of a shadow trial at the default sample, on the workload of backlog.py.

Two hosts drain backlogs in turn, and one of them has a trial. Halfway, the trial moves to the other host, so that
neither the machine's drift nor a difference between the two processes affects the ratio.
"""

import json
import subprocess
import time
from argparse import Namespace
from collections import Counter
from contextlib import closing
from statistics import fmean, stdev

from components import configure, create_job, run_handler
from processes import Host, request
from report import Report, select_languages
from workload import Workload, is_empty, open_file

MESSAGES = {"rust": 10_000, "javascript": 4_000, "python": 4_000}
PAIRS_PER_HALF = 10
# An empty custom section named "candidate". It changes a component's digest and nothing else.
CUSTOM_SECTION = b"\x00\x0a\x09candidate"


class Consumer:
    def __init__(self, options: Namespace, host: Host, workload: Workload) -> None:
        self.sprag, self.host, self.workload, self.sent = options.sprag, host, workload, 0

    def command(self, *arguments: str) -> None:
        result = subprocess.run(
            [self.sprag, *arguments], cwd=self.host.directory, check=False, capture_output=True, text=True
        )
        if result.returncode:
            raise SystemExit(f"sprag {arguments[0]} failed: {result.stderr}")

    def drain(self) -> float:
        """Fills and drains a backlog, and returns the rate."""
        host, total = self.host, self.workload.total
        request(host.port, "/api/endpoints/q/pause", {"reason": "filling"}, host.token)
        self.workload.send(host, range(self.sent, self.sent + total))
        self.sent += total
        with closing(open_file(host)) as file:
            started = time.monotonic()
            request(host.port, "/api/endpoints/q/resume", {}, host.token)
            host.server.wait_until(lambda: is_empty(file), 0.005)
            rate = total / (time.monotonic() - started)
        host.server.wait_until(lambda: host.completed() == self.sent)
        return rate

    def shadow_counts(self) -> Counter[str]:
        report = json.loads(request(self.host.port, "/api/handlers/h/shadow", token=self.host.token))
        if any(counts["different"] or counts["inconclusive"] for counts in report["types"]):
            raise SystemExit(f"the candidate has the same code, but its runs differ: {report}")
        return Counter(compared=sum(counts["compared"] for counts in report["types"]), dropped=report["dropped"])


def measure_half(tried: Consumer, plain: Consumer, pairs: int) -> tuple[list[tuple[float, float]], Counter[str]]:
    """Returns pairs of rates without and with the trial, and the trial's counts."""
    directory, sent_before = tried.host.directory, tried.sent
    (directory / "candidate.wasm").write_bytes((directory / "handlers/h.wasm").read_bytes() + CUSTOM_SECTION)
    tried.command("deploy", "candidate.wasm", "--name", "h", "--shadow")
    # The first pair warms both hosts up.
    rates = [(plain.drain(), tried.drain()) for _ in range(pairs + 1)][1:]
    tried.host.server.wait_until(lambda: tried.shadow_counts().total() >= tried.sent - sent_before)
    counts = tried.shadow_counts()
    tried.command("rollback", "h")
    return rates, counts


def compare(options: Namespace, report: Report) -> None:
    for language in select_languages(options, "rust", "javascript"):
        workload = Workload(MESSAGES[language], 512, create_job, options.quick)
        pairs = 1 if options.quick else PAIRS_PER_HALF
        with (
            run_handler(options.sprag, configure(), language, "counter") as first_host,
            run_handler(options.sprag, configure(), language, "counter") as second_host,
        ):
            first, second = (Consumer(options, host, workload) for host in (first_host, second_host))
            halves = [measure_half(first, second, pairs), measure_half(second, first, pairs)]
        rates, counts = halves[0][0] + halves[1][0], halves[0][1] + halves[1][1]
        ratios = [on / off for off, on in rates]
        report.values(f"shadow_{language}_off", [off for off, _ in rates], 0, "messages/s")
        text = f"messages/s; {counts['compared']:,} compared, {counts['dropped']:,} dropped"
        report.values(f"shadow_{language}_on", [on for _, on in rates], 0, text)
        error = stdev(ratios) / len(ratios) ** 0.5
        text = f"x off; mean {fmean(ratios):.3f}, standard error {error:.3f}, {len(ratios)} pairs"
        report.values(f"shadow_{language}_ratio", ratios, 3, text)
