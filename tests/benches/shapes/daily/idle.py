"""An idle `sprag dev` against an idle `sprag run` of the same TypeScript project."""

import shutil
import tempfile
import time
from argparse import Namespace
from functools import partial
from pathlib import Path

from processes import Host
from report import Report

from .costs import Cost, Stopwatch, Unit, compare_costs
from .projects import NAME, Project, new_project, wait_until_idle

PER_SECOND = Unit("ms/s", 1e3, 1)


def measure_idle(seconds: float, other: Host) -> Cost:
    stopwatch = Stopwatch([other.server])
    time.sleep(seconds)
    cost = stopwatch.read()
    return cost.per(cost.wall)


def copy_project(project: Project, directory: Path) -> Project:
    shutil.copytree(project.directory, directory, ignore=shutil.ignore_patterns(".sprag"))
    copy = Project(project.sprag, directory, "typescript")
    copy.revision = project.revision
    return copy


def compare(options: Namespace, report: Report, name: str) -> None:
    seconds = 1 if options.quick else 5
    with new_project(options.sprag, "typescript") as project, project.start_dev() as dev:
        project.warm_up(dev)
        with tempfile.TemporaryDirectory() as parent:
            copy = copy_project(project, Path(parent, NAME))
            with copy.start_run() as production:
                copy.wait_until_served(production)
                wait_until_idle(production)
                measure_dev = partial(measure_idle, seconds, other=production)
                measure_run = partial(measure_idle, seconds, other=dev)
                compare_costs(report, name, PER_SECOND, options.rounds, measure_dev, "sprag run", measure_run)
                copy.wait_until_served(production)
        # The figure counts only if `sprag dev` was still watching.
        project.measure_edit(dev)
