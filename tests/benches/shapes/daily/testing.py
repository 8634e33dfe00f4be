"""The tests of a new Rust project: a scenario under `sprag test`, and the first `cargo test`."""

from argparse import Namespace
from functools import partial

from processes import run_command
from report import Report

from .costs import SECONDS, compare_costs, measure_command, report_costs
from .projects import GREETED, NAME, new_project

STEP = """
[[step]]
send = {{ to = "{name}", type = "Greeting", session = "s", body = {{ name = "{greeted}" }} }}
expect.state.{name}."greeted/{greeted}" = {count}
"""


def compare_scenario(options: Namespace, report: Report, name: str) -> None:
    messages = 3 if options.quick else 30
    steps = (STEP.format(name=NAME, greeted=GREETED, count=count) for count in range(1, messages + 1))
    with new_project(options.sprag, "rust") as project:
        (project.directory / "scenarios").mkdir()
        (project.directory / "scenarios/greetings.toml").write_text("".join(steps))
        measure = partial(measure_command, directory=project.directory, expected="1 passed, 0 failed")
        with_faults = partial(measure, [options.sprag, "test"])
        without_faults = partial(measure, [options.sprag, "test", "--no-faults"])
        # This run builds the handler, and fills the code cache.
        without_faults()
        compare_costs(report, name, SECONDS, options.rounds, with_faults, "--no-faults", without_faults)


def compare_cargo_test(options: Namespace, report: Report, name: str) -> None:
    """Runs once. The crates are downloaded beforehand, and the target directory is empty."""
    with new_project(options.sprag, "rust") as project:
        run_command(["cargo", "fetch"], project.directory)
        command = ["cargo", "test", "--offline", "--target-dir", "target"]
        measure = partial(measure_command, command, project.directory, "test tests::greets_by_name ... ok")
        first = measure()
        project.edit()
        after_edit = measure()
    report_costs(report, name, SECONDS, [first], "cargo test after an edit", [after_edit])
