"""The binary that `cargo install` builds, named by SPRAG_INSTALLED, against the packaged one."""

import os
from argparse import Namespace
from collections.abc import Callable
from functools import partial
from pathlib import Path

import backlog
from application import CALL, start_sprag
from load import saturate
from pairs import alternate
from report import Report, Round


def measure_backlog(options: Namespace, sprag: Path) -> Round:
    return backlog.measure(Namespace(sprag=sprag, quick=options.quick), "tenfold")


def measure_calls(options: Namespace, language: str, sprag: Path) -> Round:
    """The first round warms the host up."""
    with start_sprag(sprag, language, "counter") as service:
        side = saturate(service, CALL, options.seconds)
        side.measure()
        return side.measure()


def compare(options: Namespace, report: Report) -> None:
    if "SPRAG_INSTALLED" not in os.environ:
        raise SystemExit("set SPRAG_INSTALLED to a binary from `cargo install`, or run `./x bench --only install`")
    installed = Path(os.environ["SPRAG_INSTALLED"]).resolve()
    shapes: dict[str, Callable[[Path], Round]] = {
        "backlog": partial(measure_backlog, options),
        "calls_rust": partial(measure_calls, options, "rust"),
        "calls_javascript": partial(measure_calls, options, "javascript"),
    }
    for name, measure in shapes.items():
        sides = {"packaged": partial(measure, options.sprag), "installed": partial(measure, installed)}
        rounds = alternate(options.rounds, sides)
        report.rounds(f"packaged_{name}", rounds["packaged"])
        report.rounds(f"installed_{name}", rounds["installed"], ("the package", rounds["packaged"]))
