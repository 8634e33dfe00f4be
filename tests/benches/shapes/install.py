"""The binary that `cargo install` builds, named by SPRAG_INSTALLED, against the packaged one."""

import os
from argparse import Namespace
from collections.abc import Callable
from functools import partial
from pathlib import Path

import backlog
from load import measure_saturated
from report import Report, Round
from throughput import CALL, start_sprag


def measure_backlog(options: Namespace, sprag: Path) -> Round:
    return backlog.measure(Namespace(sprag=sprag, quick=options.quick), "tenfold")


def measure_calls(language: str, sprag: Path) -> Round:
    with start_sprag(sprag, language, "/api/call/q?type=Conformance&session=$KEY&id=$ID", CALL) as target:
        return measure_saturated(target, 1)[0]


def compare(options: Namespace, report: Report) -> None:
    if "SPRAG_INSTALLED" not in os.environ:
        raise SystemExit("set SPRAG_INSTALLED to a binary from `cargo install`, or run `./x bench --only install`")
    installed = Path(os.environ["SPRAG_INSTALLED"]).resolve()
    shapes: dict[str, Callable[[Path], Round]] = {
        "backlog": partial(measure_backlog, options),
        "calls_rust": partial(measure_calls, "rust"),
        "calls_javascript": partial(measure_calls, "javascript"),
    }
    for name, measure in shapes.items():
        packaged_rounds = []
        installed_rounds = []
        # Alternating spreads the machine's drift over both sides.
        for _ in range(1 if options.quick else 5):
            packaged_rounds.append(measure(options.sprag))
            installed_rounds.append(measure(installed))
        report.rounds(f"packaged_{name}", packaged_rounds)
        report.rounds(f"installed_{name}", installed_rounds, ("the package", packaged_rounds))
