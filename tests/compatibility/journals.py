"""Leaves running workflows of the project `approval`, for tests/tests/compatibility/projects.rs.

The workflow takes a list of durations in milliseconds. After the step `reserve`, it races the signal `Approved` against
each duration in turn, with the language's own race:

    the signal wins            it runs `ship`, and returns the signal's body
    the timer wins             it runs `remind`, and starts the next round
    the workflow is cancelled  it runs `release`, which is not marked as a compensation, and ends as cancelled

Each step appends its name to the session's list in state.
"""

import json
import sqlite3
from contextlib import closing
from pathlib import Path

from release import Host, run, running_host, wait_until
from scenario import FUTURE

HOUR = 3_600_000


def start_workflow(sprag: Path, host: Host, session: str, rounds: list[int], steps: list[str]) -> None:
    """Returns when the workflow has run `steps` and is waiting in its race."""

    def is_racing() -> bool:
        keys = host.get(f"/api/state?endpoint=approval&prefix={session}")["items"]
        has_run = [json.loads(key["preview"]) for key in keys] == [steps]
        return has_run and bool(host.get(f"/api/workflows?session={session}&waiting_for=Approved")["items"])

    run(sprag, "send", "approval", "--type", "Order", "--session", session, "--body", json.dumps(rounds))
    wait_until(f"the workflow {session} to wait", is_racing)


def delete_component() -> None:
    """The engine stores the component of running workflows. VACUUM also removes its bytes from the file."""
    with closing(sqlite3.connect(".sprag/engine.db", isolation_level=None)) as connection:
        if connection.execute("DELETE FROM sprag_component").rowcount == 0:
            raise RuntimeError("the table sprag_component is empty; find out where this release stores components")
        connection.execute("VACUUM")


def leave_journals(sprag: Path) -> None:
    # No timer may be due in the tests: until a host has stored the rebuilt component, a workflow needs the deleted one.
    with running_host(sprag, FUTURE) as host:
        start_workflow(sprag, host, "old-approved", [HOUR], ["reserve"])
        start_workflow(sprag, host, "old-cancelled", [HOUR], ["reserve"])
        start_workflow(sprag, host, "old-reminded", [1, HOUR], ["reserve", "remind"])
    delete_component()
