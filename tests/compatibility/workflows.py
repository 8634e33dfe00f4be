"""Leaves workflows in many states at a paused endpoint, for tests/tests/compatibility/workflows.rs.

The workflow in `checkout` takes a list of operations, performs them in order, and returns the list of their results:

    sleep       sleeps for an hour
    receive     returns the body of the signal `Approved`
    timeout     the same, or null after an hour
    scope       like `receive`, inside a scope
    refundable  like `receive`, but runs the step `refund` if it is cancelled
    call        runs `reserve`, `receive` and `ship` in a workflow of the session `child`
    call A B    runs the operations A and B in a workflow of the session `SESSION-child`
    join        runs `charge` and `reserve` concurrently
    count       a step that increments the session's counter in state, and returns it
    draw        returns whether a random number and the time, read outside a step, are the same as in the first run
    NAME        a step that increments the counter, posts its key to the provider, and returns the response
    pay         the same, with the session as the step's argument

A message of the type `Block` fails, and so blocks its session.
"""

import json
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from provider import UNANSWERED, Provider, running_provider
from release import Host, configured, run, running_host, wait_until
from scenario import FUTURE, PAST

# Each session's operations, and the status and the open operation at which its workflow stops.
Workflows = dict[str, tuple[list[str], str, str | None]]

FUTURE_WORKFLOWS: Workflows = {
    "completed": (["reserve", "ship"], "completed", None),
    "future": (["reserve", "sleep", "ship"], "waiting", "sleep"),
}
PAST_WORKFLOWS: Workflows = {
    "signal": (["reserve", "receive", "ship"], "waiting", "receive Approved"),
    "timer": (["reserve", "sleep", "ship"], "waiting", "sleep"),
    "timeout": (["reserve", "timeout", "ship"], "waiting", "receive Approved"),
    "early": (["reserve", "sleep", "receive", "receive"], "waiting", "sleep"),
    "retrying": (["reserve", "charge", "ship"], "failing", "step charge"),
    "join": (["join", "ship"], "failing", "step charge"),
    "failed": (["reserve", "charge", "ship"], "failed", "step charge"),
    "interrupted": (["reserve", "receive", "charge"], "waiting", "receive Approved"),
    "arguments": (["reserve", "pay", "ship"], "failing", "step pay"),
    "answered": (["reserve", "call reserve receive", "ship"], "waiting", "call Checkout"),
    "scoped": (["reserve", "scope", "ship"], "waiting", "receive Approved"),
    "random": (["draw", "draw", "receive"], "waiting", "receive Approved"),
    # This journal is too long for the workflow's record, so parts of it have their own keys.
    "long": (["count"] * 40 + ["receive", "count"], "waiting", "receive Approved"),
}


def send(sprag: Path, session: str, event_type: str, body: object, event_id: str) -> None:
    identity = ("--session", session, "--id", event_id)
    run(sprag, "send", "checkout", *identity, "--type", event_type, "--body", json.dumps(body))


def wait_for_outcome(host: Host, event_id: str, outcome: str) -> None:
    wait_until(event_id, lambda: host.exchange(f"/api/events/{event_id}")["body"].get("outcome") == outcome)


def send_signal(sprag: Path, host: Host, session: str, body: str) -> None:
    event_id = f"{session}-{body}"
    send(sprag, session, "Approved", body, event_id)
    wait_for_outcome(host, event_id, "completed")


def wait_for_status(host: Host, session: str, status: str, operation: str | None) -> None:
    def has_status() -> bool:
        workflows = host.get(f"/api/workflows?session={session}&status={status}")["items"]
        if operation is None:
            return [workflow["waiting_for"] for workflow in workflows] == [[]]
        return any(wait.startswith(operation) for workflow in workflows for wait in workflow["waiting_for"])

    wait_until(f"the workflow {session} to be {status}", has_status)


def start_workflows(sprag: Path, host: Host, workflows: Workflows) -> None:
    for session, (operations, _, _) in workflows.items():
        send(sprag, session, "Checkout", operations, session)
    for session, (_, status, operation) in workflows.items():
        wait_for_status(host, session, status, operation)


def call_parent(host: Host) -> str:
    """Returns the location at which the caller gets the result."""
    path = "/api/call/checkout?type=Checkout&session=parent&id=parent&timeout=1s"
    response = host.exchange(path, ["reserve", "call", "ship"])
    wait_for_status(host, "child", "waiting", "receive Approved")
    return str(response["body"]["location"])


def leave_stored_answer(sprag: Path, host: Host) -> None:
    """The turn of the call's answer stores it. The message `second-block` then keeps the wake from running."""

    def wait_for_parked(count: int) -> None:
        wait_until("parked messages", lambda: len(host.get("/api/parked?session=answered")["items"]) == count)

    wait_for_status(host, "answered-child", "waiting", "receive Approved")
    send(sprag, "answered", "Block", {}, "first-block")
    wait_for_outcome(host, "first-block", "failed")
    send_signal(sprag, host, "answered-child", "first")
    wait_for_parked(1)
    send(sprag, "answered", "Block", {}, "second-block")
    wait_for_parked(2)
    run(sprag, "skip", "first-block", "--reason", "lets the answer pass", "--no-wait")
    wait_for_outcome(host, "second-block", "failed")
    wait_for_parked(1)


def leave_failing_refund(sprag: Path, host: Host) -> None:
    start_workflows(sprag, host, {"cancelled": (["reserve", "refundable", "ship"], "waiting", "receive Approved")})
    send(sprag, "cancelled", "sprag.CancelWorkflow", {}, "cancellation")
    wait_for_status(host, "cancelled", "failing", "step refund")


def kill_during_request(sprag: Path, host: Host, provider: Provider) -> None:
    """The provider then knows the key of a step that has no committed try."""
    send_signal(sprag, host, "interrupted", "first")
    wait_until("the unanswered request", lambda: UNANSWERED in dict(provider.requests))
    run(sprag, "endpoints", "pause", "checkout", "--reason", "upgrade")
    host.kill()


@contextmanager
def host_with_workflows(sprag: Path, component: Path) -> Iterator[Host]:
    """Yields an idle host, and writes recorded.json."""
    Path("handlers").mkdir()
    with running_provider() as provider, configured("PROVIDER", provider.address):
        # A completed workflow expires after a week, and so do signals whose workflow has not started.
        with running_host(sprag, FUTURE) as host:
            # Without a file, a later host has to load the component from the engine.
            run(sprag, "deploy", component)
            start_workflows(sprag, host, FUTURE_WORKFLOWS)
            send_signal(sprag, host, "unstarted", "first")
            send_signal(sprag, host, "unstarted", "second")
        with running_host(sprag, PAST) as host:
            start_workflows(sprag, host, PAST_WORKFLOWS)
            send_signal(sprag, host, "early", "first")
            send_signal(sprag, host, "early", "second")
            location = call_parent(host)
            leave_stored_answer(sprag, host)
            leave_failing_refund(sprag, host)
            kill_during_request(sprag, host, provider)
        with running_host(sprag, PAST + 1) as host:
            sessions = [workflow["session"] for workflow in host.get("/api/workflows")["items"]]
            recorded = {
                "workflows": {session: host.get(f"/api/workflows/detail?session={session}") for session in sessions},
                "requests": sorted(set(provider.requests)),
                "parent_location": location,
            }
            Path("recorded.json").write_text(json.dumps(recorded, indent=1))
            yield host
