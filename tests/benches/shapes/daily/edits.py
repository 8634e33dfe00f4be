"""An edit under `sprag dev` until a call returns the new result, against the language's own tools."""

import json
import sys
from argparse import Namespace
from collections.abc import Callable
from functools import partial
from pathlib import Path

from processes import ROOT, Host, install_packages, run_command
from report import Report

from .costs import SECONDS, Cost, Stopwatch, check, compare_costs, measure_command
from .projects import NAME, Project, new_project

# Kept between runs, so that the yardsticks' dependencies are installed and compiled only once.
YARDSTICKS = ROOT / ".work/bench-daily"
RUST_TARGET = "wasm32-wasip2"
BUNDLE = """
    const options = { bundle: true, format: "esm", external: ["sprag:*", "wasi:*"], write: false };
    require("esbuild")
      .build({ ...options, entryPoints: [process.argv[1]] })
      .then((result) => console.log(result.outputFiles[0].text));
"""


def install_esbuild() -> Path:
    """Installs the version that Sprag's builds use."""
    manifest = json.loads((ROOT / "host/build/tools/javascript/package.json").read_text())
    directory = YARDSTICKS / "esbuild"
    install_packages(directory, [f"esbuild@{manifest['dependencies']['esbuild']}"])
    return directory


def measure_esbuild(esbuild: Path, project: Project, host: Host) -> Cost:
    return measure_command(["node", "--eval", BUNDLE, project.source], esbuild, project.event_type, [host.server])


def measure_python_start(project: Project, host: Host) -> Cost:
    command = [sys.executable, "-c", f"print('{project.event_type}')"]
    return measure_command(command, project.directory, project.event_type, [host.server])


def measure_cargo_build(project: Project, host: Host) -> Cost:
    """Cargo's default profile is incremental and has no LTO."""
    target = YARDSTICKS / "target"
    project.edit()
    stopwatch = Stopwatch([host.server])
    run_command(["cargo", "build", "--target", RUST_TARGET, "--target-dir", target], project.directory)
    cost = stopwatch.read()
    component = (target / RUST_TARGET / f"debug/{NAME}.wasm").read_bytes()
    check("Cargo's output contains the edit", project.event_type.encode() in component, True)
    return cost


def compare_edits(
    options: Namespace,
    report: Report,
    name: str,
    project: Project,
    yardstick: str,
    measure_yardstick: Callable[[Host], Cost],
) -> None:
    with project.start_dev() as host:
        project.warm_up(host)
        measure_yardstick(host)
        measure = partial(project.measure_edit, host)
        compare_costs(report, name, SECONDS, options.rounds, measure, yardstick, partial(measure_yardstick, host))


def compare_typescript(options: Namespace, report: Report, name: str) -> None:
    with new_project(options.sprag, "typescript") as project:
        bundle = partial(measure_esbuild, install_esbuild(), project)
        compare_edits(options, report, name, project, "Node.js with esbuild", bundle)


def compare_python(options: Namespace, report: Report, name: str) -> None:
    with new_project(options.sprag, "python") as project:
        compare_edits(options, report, name, project, "CPython's start", partial(measure_python_start, project))


def compare_rust(options: Namespace, report: Report, name: str) -> None:
    """Cargo builds a second project, so that its edits do not wake `sprag dev`."""
    with new_project(options.sprag, "rust") as project, new_project(options.sprag, "rust") as plain:
        compare_edits(options, report, name, project, "cargo build", partial(measure_cargo_build, plain))
