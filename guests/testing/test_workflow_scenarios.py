"""Runs the shared workflow scenarios on the test host. `run` copies this into a new project, with WORKFLOW_SUITE."""

import json
import os
import re
import runpy
import tomllib
from datetime import timedelta
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Any

import pytest
import sprag
from sprag.testing import Call, Request, Response, RunResult, TestHost
from test_workflows import NOW, empty_handler  # noqa: F401 (a fixture)

Table = dict[str, Any]

SUITE = Path(os.environ["WORKFLOW_SUITE"])
PATHS = [*SUITE.glob("scenarios/both/*/*.toml"), *SUITE.glob("scenarios/2026/*/*.toml")]
SCENARIOS = {f"{path.parent.name}/{path.stem}": path for path in sorted(PATHS)}
WORKFLOWS = ("Script", "Other")
UNITS = {"ms": "milliseconds", "s": "seconds", "m": "minutes", "h": "hours", "d": "days"}
SKIPS = tomllib.loads((SUITE / "skipped-scenarios.toml").read_text(encoding="utf-8"))["skip"]
REASONS = {name: skip["reason"] for skip in SKIPS if "python" in skip["languages"] for name in skip["scenarios"]}


def matches(expected: Any, actual: Any) -> bool:
    """A table matches if its listed fields do, and "null" matches null."""
    if isinstance(expected, dict):
        return isinstance(actual, dict) and all(matches(value, actual.get(name)) for name, value in expected.items())
    if isinstance(expected, list):
        return isinstance(actual, list) and len(expected) == len(actual) and all(map(matches, expected, actual))
    if actual is None:
        return expected == "null"
    return expected == actual and isinstance(expected, bool) == isinstance(actual, bool)


def remove_matches(expected: list[Table], actual: list[Table]) -> list[Table]:
    remaining = list(actual)
    for wanted in expected:
        found = [item for item in remaining if matches(wanted, item)]
        assert found, f"{wanted} is not among {remaining}"
        remaining.remove(found[0])
    return remaining


class Runner:
    """Plays the parts around the test host: the callers, the HTTP servers, and the routing of calls."""

    def __init__(self, scenario: Table) -> None:
        self.host = TestHost(sprag, now=NOW, http=self.respond, destinations=["work", "out", "replies"])
        self.stubs = scenario.get("http", [])
        #: By id, an answer or the workflow that will give it.
        self.callers: dict[str, Any] = {}
        self.callees: dict[int, Any] = {}
        self.cancelled_calls: set[int] = set()
        #: The error of each failed workflow.
        self.failed: dict[tuple[str, str], object] = {}
        self.runs: list[RunResult] = []
        self.events: list[Table] = []
        for key, value in scenario.get("given", {}).get("state", {}).get("work", {}).items():
            self.host.state.set_json(key, value)

    def respond(self, request: Request) -> Response | OSError:
        stub = next(it for it in self.stubs if fnmatchcase(request.url, it["url"]) and it.get("times") != 0)
        if "times" in stub:
            stub["times"] -= 1
        if "error" in stub:
            return {"timeout": TimeoutError, "refused": ConnectionRefusedError}[stub["error"]]()
        return Response(stub.get("status", 200))

    def send(self, message: Table) -> Any:
        """Returns the answer, or the workflow that the message has started."""
        assert message.keys() <= {"type", "session", "body", "id"}
        body = message.get("body", "")
        body = body if isinstance(body, str | bytes) else json.dumps(body)
        run = self.host.deliver(message["type"], session_id=message["session"], body=body, reply_to="replies")
        self.runs.append(run)
        error = "discarded" if run.result == "discard" else run.kind
        if run.result != "dead-letter":
            outcome = {"done": "completed", "discard": "skipped", "failed": "failed"}[run.result]
            self.events.append(message | {"outcome": outcome, "error": error})
        if run.result != "done":
            return {"status": "failed", "error": error, "text": run.text or run.reason}
        if message["type"] in WORKFLOWS:
            return (message["type"], message["session"])
        replies = [it.json() for it in run.published if it.entity == "replies"]
        return {"status": "completed", "body": replies[0] if replies else None}

    def answer_of(self, callee: Any) -> Table:
        if isinstance(callee, dict):
            return callee
        state = self.host.workflow(*callee)
        if state.error:
            return {"status": "failed", "error": state.error.kind, "text": state.error.text}
        status = "completed" if state.phase == "completed" else "pending"
        return {"status": status, "body": state.output, "content_type": "application/json"}

    def route(self, call: Call) -> bool:
        """Takes an open call one stage further. Returns false if it has to wait."""
        if id(call) not in self.callees:
            self.callees[id(call)] = self.send({"type": call.event_type, "session": call.session_id, "body": call.body})
            return True
        answer = self.answer_of(self.callees[id(call)])
        if answer["status"] != "pending":
            reply = sprag.failed(answer["error"], answer["text"]) if "error" in answer else answer["body"]
            self.runs.append(self.host.answer(call, reply))
            return True
        if call.is_cancelled and id(call) not in self.cancelled_calls:
            self.cancelled_calls.add(id(call))
            self.runs.append(self.host.cancel(call.session_id, workflow=call.event_type))
            return True
        return False

    def open_calls(self) -> list[Call]:
        records = self.host._workflows.records.values()
        return [it.call for record in records for it in record.operations.values() if it.call and not it.answer]

    def advance(self, duration: timedelta) -> None:
        end = self.host.now + duration
        while True:
            if any(map(self.route, self.open_calls())):
                continue
            if self.host.now == end:
                return
            self.runs += self.host.advance(min(self.host._workflows.next_wake() or end, end) - self.host.now)

    def workflows(self) -> list[Table]:
        found = []
        for event_type, session in self.host._workflows.records:
            fields = {"type": event_type, "session": session, "phase": "not-started"}
            if state := self.host.workflow(event_type, session):
                fields |= vars(state) | {"result": state.output, "error": state.error and vars(state.error)}
            found.append(fields)
        return found

    def take_events(self) -> list[Table]:
        """The test host has no events, so those of wakes follow from a workflow's failure and its continuation."""
        events = self.events
        self.events = []
        for message, reason in self.host.dead_letters:
            fields = {"type": message.event_type, "session": message.session_id}
            events.append(fields | {"outcome": "dead-lettered", "error": reason})
        self.host.dead_letters.clear()
        for key, record in self.host._workflows.records.items():
            wake = {"type": f"{record.event_type}.continue", "session": record.session_id, "attempts": 1}
            if record.is_suspended and self.failed.get(key) is not record.problem:
                self.failed[key] = record.problem
                events.append(wake | {"outcome": "failed", "error": record.problem.kind})
            elif not record.is_suspended and key in self.failed:
                del self.failed[key]
                events.append(wake | {"outcome": "skipped"})
        return events

    def run_step(self, number: int, step: Table) -> None:
        assert step.keys() <= {"send", "call", "query", "advance", "expect"}
        self.runs = []
        if "send" in step:
            self.send(step["send"])
        if "call" in step:
            self.callers[step["call"].get("id", f"step-{number}")] = self.send(step["call"])
        amount, unit = re.fullmatch(r"(\d+)(\w+)", step.get("advance", "0s")).groups()
        self.advance(timedelta(**{UNITS[unit]: int(amount)}))
        expect = step.get("expect", {})
        events = self.take_events()
        if reply := expect.pop("reply", None):
            query = step.get("query")
            callee = self.send(query) if query else self.callers[reply.pop("id", list(self.callers)[-1])]
            reply.setdefault("status", "failed" if "error" in reply else "completed")
            assert matches(reply, self.answer_of(callee)), (reply, self.answer_of(callee))
        for event in remove_matches(expect.pop("events", []), events):
            assert event["outcome"] in ("completed", "skipped") or (reply and reply.get("error") == event["error"]), (
                event
            )
        self.check_effects(expect)

    def check_effects(self, expect: Table) -> None:
        remove_matches(expect.pop("workflows", []), self.workflows())
        assert not self.host.state.keys() & expect.pop("absent", {}).get("work", [])
        published = [it for run in self.runs for it in run.published if it.entity != "replies"]
        effects = {
            "state": {"work": {key: self.host.state.get_json(key) for key in self.host.state}},
            "http": [vars(request) for run in self.runs for request in run.requests],
            "published": [{"to": it.entity, "type": it.event_type, "body": it.json()} for it in published],
        }
        assert matches(expect, effects), (expect, effects)


@pytest.mark.parametrize("name", sorted(SCENARIOS.keys() | REASONS.keys()))
def test_scenario(name: str) -> None:
    scenario = tomllib.loads(SCENARIOS[name].read_text(encoding="utf-8"))
    if name in REASONS:
        pytest.skip(REASONS[name])
    runpy.run_path(str(SUITE / "python/handler.py"))
    runner = Runner(scenario)
    for number, step in enumerate(scenario["step"], start=1):
        runner.run_step(number, step)
