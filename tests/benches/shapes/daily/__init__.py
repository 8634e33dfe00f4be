"""The CPU time of what users do every day, each operation against a yardstick from the same run."""

import os
from argparse import Namespace
from collections.abc import Callable
from functools import partial

from provenance import BUILD_OVERRIDE
from report import Report

from . import bulk, edits, idle, imports, sql, testing
from .costs import adopt_orphans

# A row is called with the options, the report and the name of its result.
ROWS: dict[str, Callable[[Namespace, Report, str], None]] = {
    "edit-typescript": edits.compare_typescript,
    "edit-python": edits.compare_python,
    "edit-rust": edits.compare_rust,
    "import-crypto": imports.compare_crypto,
    "capability-typescript": partial(imports.compare_capability, language="typescript"),
    "capability-python": partial(imports.compare_capability, language="python"),
    "parked": bulk.compare_parked,
    "sql-statement": sql.compare_statements,
    "sql-rows-typescript": partial(sql.compare_rows, language="typescript"),
    "sql-rows-python": partial(sql.compare_rows, language="python"),
    "scenario": testing.compare_scenario,
    "first-cargo-test": testing.compare_cargo_test,
    "idle-dev": idle.compare,
    "resubmit": bulk.compare_resubmission,
    "send-wait": bulk.compare_send_wait,
}
CARGO_SETTINGS = {"RUSTC_WRAPPER", "RUSTC_WORKSPACE_WRAPPER", "CARGO_TARGET_DIR", "CARGO_BUILD_TARGET"}


def unset_cargo_settings() -> None:
    """The settings with which Sprag itself is built must not change how the measured projects are built."""
    for name in list(os.environ):
        if name in CARGO_SETTINGS or BUILD_OVERRIDE.match(f"{name}="):
            del os.environ[name]


def compare(options: Namespace, report: Report) -> None:
    adopt_orphans()
    unset_cargo_settings()
    for row in options.row or ROWS:
        ROWS[row](options, report, f"daily_{row.replace('-', '_')}")
