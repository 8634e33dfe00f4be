"""Leaves calls in every state, at an endpoint with sessions and an inbox, and at one with neither."""

import json
from pathlib import Path
from typing import Any

from release import Host, run, wait_until

QUEUES = ("calls", "jobs")


class Calls:
    """A call's id is QUEUE-NAME. It is also its label and, unless it is parked, its session."""

    def __init__(self, sprag: Path) -> None:
        self.sprag = sprag
        self.recorded: dict[str, dict[str, Any]] = {}

    def call(self, host: Host, call: str, action: str, status: int, session: str = "", timeout: str = "2m") -> None:
        queue = call.split("-")[0]
        path = f"/api/call/{queue}?type=Order&id={call}" + (f"&session={session or call}" if queue == "calls" else "")
        body = {"label": call, "action": action}
        response = host.exchange(f"{path}&timeout={timeout}", body)
        if response["status"] != status:
            raise RuntimeError(f"{call} should have the status {status}: {response}")
        location = response["body"]["location"] if status == 202 else self.recorded.get(call, {}).get("location")
        self.recorded[call] = {"path": path, "request": body, "location": location, "response": response}

    def record_answered(self, host: Host) -> None:
        """Needs the host of the future, because answers expire, and the retry must not become due."""
        for queue in QUEUES:
            self.call(host, f"{queue}-completed", "", 200)
            self.call(host, f"{queue}-discarded", "discard", 422)
            self.call(host, f"{queue}-dead", "dead-letter", 422)
            self.call(host, f"{queue}-retrying", "retry", 202)
            self.call(host, f"{queue}-skipped", "retry", 202)
            run(self.sprag, "skip", f"{queue}-skipped", "--reason", "not needed")
            self.call(host, f"{queue}-skipped", "retry", 422)
        # Without sessions, a failure is dead-lettered, so its answer expires too.
        self.call(host, "jobs-failed", "fail", 422)
        self.call(host, "jobs-resubmitted", "fail", 422)

    def record_unfinished(self, host: Host) -> None:
        """Needs the host of the past. Pauses both endpoints, and writes calls.json."""
        for queue in QUEUES:
            self.call(host, f"{queue}-handoff", "handoff", 202)
            self.call(host, f"{queue}-overdue", "retry", 202)
            self.call(host, f"{queue}-cancelled", "retry", 202)
            self.cancel_retry(host, queue, f"{queue}-cancelled")
            self.call(host, f"{queue}-cancelled", "retry", 422)
        self.call(host, "calls-failed", "fail", 422)
        self.call(host, "calls-resubmitted", "fail", 422)
        self.call(host, "calls-parked", "", 202, session="calls-failed")

        for queue in QUEUES:
            run(self.sprag, "endpoints", "pause", queue, "--reason", "upgrade")
            run(self.sprag, "resubmit", f"{queue}-resubmitted", "--no-wait")
            self.call(host, f"{queue}-queued", "", 202, timeout="1s")
            self.call(host, f"{queue}-published", "publish", 202, timeout="1s")
            # No record exists before the first run, so the queue gets this call twice.
            for _ in range(2):
                self.call(host, f"{queue}-repeated", "", 202, timeout="1s")
        Path("calls.json").write_text(json.dumps(self.recorded, indent=1))

    def cancel_retry(self, host: Host, queue: str, call: str) -> None:
        def retries() -> list[Any]:
            return [it for it in host.get(f"/api/scheduled?endpoint={queue}")["items"] if it["event_id"] == call]

        wait_until(f"the retry of {call}", lambda: bool(retries()))
        run(self.sprag, "scheduled", "cancel", queue, str(retries()[0]["sequence_number"]))
