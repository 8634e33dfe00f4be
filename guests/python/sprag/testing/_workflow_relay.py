"""The workflows of a test host. `sprag` decides everything, and this module runs its tasks.

The protocol is in host/scenarios/src/test_host/wire.rs of Sprag's repository.
"""

import itertools
import warnings
import weakref
from collections import defaultdict
from dataclasses import dataclass, field, replace
from datetime import datetime, timedelta
from typing import TYPE_CHECKING, Any

from wit_world.imports import types
from wit_world.imports import workflow as wit

from .. import Failure, Message, _time
from .._workflow_errors import to_data
from .._workflow_loop import to_document
from ..workflow import CANCEL_WORKFLOW, StepProgress, _to_progress
from . import _pipe
from ._run import Run
from ._values import NO_ANSWER, Call, DeadLetter, RunResult, StepTry, WorkflowState
from ._workflow_instance import Instance, declarations, execute

if TYPE_CHECKING:
    from . import TestHost

_Json = dict[str, Any]
_NO_EFFECTS: _Json = {"published": [], "writes": [], "requests": [], "statements": []}

_host_ids = itertools.count()
_dropped_hosts: list[int] = []


@dataclass
class _History:
    tries: list[StepTry] = field(default_factory=list)
    reports: list[StepProgress] = field(default_factory=list)
    calls: list[Call] = field(default_factory=list)
    dead_letters: list[Message] = field(default_factory=list)


class WorkflowRelay:
    def __init__(self, host: "TestHost") -> None:
        self._host = host
        self._id = next(_host_ids)
        weakref.finalize(self, _dropped_hosts.append, self._id)
        self._event_types: list[str] = []
        self._receives: dict[str, list[str]] = {}
        #: The delivered messages with their metadata, by their numbers.
        self._inputs: list[tuple[types.Message, _Json]] = []
        self._calls: list[Call] = []
        self._answered: set[int] = set()
        #: By the workflow's number.
        self._histories: dict[int | None, _History] = defaultdict(_History)
        self._workflows: list[_Json] = []
        self._wake_at: int | None = None
        self._instance: Instance | None = None
        #: Those of the current request.
        self._effects = RunResult("done")
        #: Such as a stub's failed assertion. No handler code runs after it.
        self._test_error: BaseException | None = None

    def describe(self, world: Any) -> list[str]:
        self._receives = {}
        token = declarations.set(self._receives)
        try:
            self._event_types = world.describe().event_types
        finally:
            declarations.reset(token)
        return self._event_types

    def claims(self, event_type: str) -> bool:
        return any(event_type in (CANCEL_WORKFLOW, name, *signals) for name, signals in self._receives.items())

    def deliver(self, message: types.Message, metadata: _Json) -> RunResult:
        self._inputs.append((message, metadata))
        sent = {
            "number": len(self._inputs) - 1,
            "eventType": message.event_type,
            "sessionId": message.session_id,
            "contentType": message.content_type,
            "body": message.body,
        }
        return self._with_effects(self._send("deliver", sent)["result"])

    def next_wake(self) -> datetime | None:
        return None if self._wake_at is None else _time(self._wake_at)

    def run_due(self) -> RunResult | None:
        report = self._send("wake", None)
        return self._with_effects(report["failure"]) if report["hasRun"] else None

    def find_progress(self, event_type: str, session_id: str | None) -> wit.Progress | None:
        found = self._find(event_type, session_id)
        return None if found is None else _decode_progress(found)

    def inspect(self, event_type: str, session_id: str | None) -> WorkflowState | None:
        found = self._find(event_type, session_id)
        if found is None:
            return None
        history: _Json = {name: list(values) for name, values in vars(self._histories[found["number"]]).items()}
        return WorkflowState(**vars(_to_progress(_decode_progress(found))), **history)

    def answer(self, call: Call, reply: Any) -> RunResult:
        number = next((number for number, it in enumerate(self._calls) if it is call), None)
        if number is None or number in self._answered:
            raise ValueError(f"no workflow waits for an answer to this call of {call.event_type}")
        report = self._send("answer", {"call": number, "answer": self._close(number, reply)})
        return self._with_effects(report["failure"])

    def resubmit(self, event_type: str, session_id: str | None) -> RunResult:
        found = self._find(event_type, session_id)
        if found is None or not found["canResubmit"]:
            raise ValueError(f"workflow {event_type} has no failed event in the session {session_id}")
        return self._with_effects(self._send("resubmit", [found["number"]])["failure"])

    def run_scenario(self, file: str, config: str) -> None:
        """For the SDK's own tests. Raises if an expectation of the scenario fails."""
        self.describe(self._host._world())
        self._send("scenario", {"file": file, "config": config})

    def _find(self, event_type: str, session_id: str | None) -> _Json | None:
        found = (it for it in self._workflows if it["eventType"] == event_type and it["sessionId"] == session_id)
        return next(found, None)

    def _send(self, action: str, value: object) -> _Json:
        host = self._host
        request = {
            "host": self._id,
            "droppedHosts": [_dropped_hosts.pop() for _ in range(len(_dropped_hosts))],
            "now": host._millis(),
            "handler": {"eventTypes": self._event_types, "workflows": list(self._receives.items())},
            "options": {
                "endpoint": host.endpoint,
                "destinations": host.destinations,
                "crashSteps": host.crash_in_steps,
                "bodyLimit": host.limits.body,
            },
            "action": {"tag": action, "val": value},
        }
        self._effects = RunResult("done")
        self._test_error = None
        now = host.now
        try:
            report = _pipe.send(request, self._reply)
            self._apply_report(report)
        finally:
            self._close_instance()
            host.now = now
            if self._test_error:
                raise self._test_error
        for text in report.get("warnings", []):
            host.warnings.append(text)
            warnings.warn(text, stacklevel=4)
        return report

    def _apply_report(self, report: _Json) -> None:
        self._workflows = report["workflows"]
        self._wake_at = report["wakeAt"]
        for number in report["cancelledCalls"]:
            self._calls[number].is_cancelled = True
        for signal in report["deadSignals"]:
            message = Message(self._to_input(signal["message"])[0])
            self._host.dead_letters.append(DeadLetter(message, signal["reason"]))
            if signal["reason"] not in ("not-received", "workflow-limit"):
                self._histories[signal["workflow"]].dead_letters.append(message)

    def _with_effects(self, result: _Json | None) -> RunResult:
        if result is None:
            return self._effects
        details = {"reason": result["val"]} if result["tag"] == "discard" else dict(result.get("val") or {})
        delay = details.pop("retryAfter", None)
        retry_after = None if delay is None else timedelta(milliseconds=delay)
        return replace(self._effects, result=result["tag"], retry_after=retry_after, **details)

    def _to_input(self, sent: _Json) -> tuple[types.Message, _Json]:
        content = {"event_type": sent["eventType"], "content_type": sent["contentType"], "body": bytes(sent["body"])}
        if sent["number"] is not None:
            # A restart replaces the content.
            message, metadata = self._inputs[sent["number"]]
            return replace(message, **content), metadata
        message = types.Message(
            message_id=sent["messageId"],
            event_id=sent["messageId"],
            session_id=sent["sessionId"],
            correlation_id=None,
            subject=None,
            reply_to=sent["replyTo"],
            enqueued_at=self._host._millis(),
            properties=[],
            body_kind=types.BodyKind_Data(),
            **content,
        )
        reply_session = sent["replyToSessionId"]
        return message, {"system_properties": {"reply-to-session-id": reply_session} if reply_session else {}}

    def _reply(self, tag: str, question: _Json) -> _Json:
        try:
            if not self._test_error:
                return self._call_stub(question) if tag == "call" else self._run(question)
        # The outcomes of pytest, such as `fail` and `skip`, are not an `Exception`.
        except BaseException as error:
            self._test_error = error
        return _to_reply(RunResult("failed", kind="test-error", text="the test has failed"), is_raised=False)

    def _call_stub(self, question: _Json) -> _Json:
        self._close_instance()
        sent = question["message"]
        call = Call(bytes(sent["body"]), question["entity"], sent["eventType"], sent["sessionId"])
        self._calls.append(call)
        self._histories[question["workflow"]].calls.append(call)
        reply = self._host.call(call) if self._host.call else NO_ANSWER
        return {"answer": None if reply is NO_ANSWER else self._close(len(self._calls) - 1, reply)}

    def _close(self, call: int, reply: Any) -> _Json:
        """Returns the answer that this reply stands for."""
        answer: _Json
        if isinstance(reply, Failure):
            if reply.kind is None:
                raise TypeError("a call can fail only with sprag.failed(...); use NO_ANSWER for a callee that retries")
            answer = {"tag": "failed", "val": {"kind": reply.kind, "text": str(reply), "data": to_data(reply)}}
        elif isinstance(reply, bytes):
            answer = {"tag": "returned", "val": wit.Document("application/octet-stream", reply)}
        else:
            answer = {"tag": "returned", "val": to_document("the reply", reply)}
        self._answered.add(call)
        return answer

    def _close_instance(self) -> None:
        if instance := self._instance:
            self._instance = None
            self._effects.logs += instance.run.logs
            self._effects.requests += instance.run.requests
            instance.close()

    def _run(self, question: _Json) -> _Json:
        tag = question["task"]["tag"]
        task = question["task"]["val"]
        at = question["at"]
        self._host.now = _time(at)
        if tag in ("start", "handle"):
            self._close_instance()
        if tag in ("run-step", "handle"):
            self._workflows = question["workflows"]
        if tag == "handle":
            return self._run_handler(task)
        instance = self._instance or Instance(self._host, *self._to_input(task["message"]), task["seed"])
        self._instance = instance
        instance.run.is_muted = question["isReplay"]
        if tag == "run-step":
            return self._run_step(instance, task, at)
        instance.error_data = task.get("errorData")
        result, is_raised = instance.perform(wit.Task_Start() if tag == "start" else self._to_resume(task), at)
        fields = {"addedRequests": instance.requests, "error": instance.error_details, "causes": instance.causes}
        return _to_reply(result, is_raised=is_raised, **fields)

    def _to_resume(self, task: _Json) -> Any:
        value = task["outcome"].get("val")
        outcome: Any
        match task["outcome"]["tag"]:
            case "returned":
                outcome = wit.Outcome_Returned(_decode_document(value))
            case "received":
                outcome = wit.Outcome_Received(wit.Signal(self._to_input(value)[0], None))
            case "failed":
                outcome = wit.Outcome_Failed(wit.Problem(**value))
            case "cancelled":
                outcome = wit.Outcome_Cancelled(value)
            case _:
                outcome = wit.Outcome_Elapsed()
        return wit.Task_Resume(wit.Resumption(task["id"], outcome))

    def _run_step(self, instance: Instance, task: _Json, at: int) -> _Json:
        run = instance.run
        # The run began at the time of the workflow's start.
        self._host._expire_keys()
        run.expiries = dict(self._host._expiries)
        run.attempt = task["attempt"]
        run.delivery_count = task["attempt"]
        instance.undo = task["undo"] and wit.UndoTry(_decode_document(task["undo"]["value"]))
        result, is_raised = instance.perform(wit.Task_RunStep(wit.StepTry(task["id"], task["key"])), at)
        size = len(instance.step_result.body) if instance.step_result else 0
        if size > self._host.limits.body:
            text = f"its result has {size} bytes; the limit is {self._host.limits.body}"
            result = RunResult("failed", kind="output-limit", text=text)
        shown = RunResult("crashed") if task["crashes"] else result
        history = self._histories[task["workflow"]]
        history.tries.append(StepTry(task["name"], task["key"], run.attempt, shown.result, shown.text, _time(at)))
        history.reports += [StepProgress(task["name"], run.attempt, value) for value in instance.progress]
        if shown.result == "done":
            self._host._commit(run, self._effects)
        effects = _to_effects(run)
        self._close_instance()
        value = instance.step_result
        return _to_reply(result, is_raised=is_raised, value=value, error=instance.error_details, effects=effects)

    def _run_handler(self, task: _Json) -> _Json:
        with self._host._begin_run(*self._to_input(task["message"])) as (run, _):
            run.attempt = task["attempt"]
            run.delivery_count = task["deliveryCount"]
            result, is_raised = execute(run)
            self._effects.requests += run.requests
            self._effects.logs += run.logs
            if result.result in ("done", "handoff"):
                self._host._commit(run, self._effects)
        return _to_reply(result, is_raised=is_raised, effects=_to_effects(run))


def _to_reply(result: RunResult, *, is_raised: bool, **fields: object) -> _Json:
    delay = None if result.retry_after is None else result.retry_after // timedelta(milliseconds=1)
    details = {"kind": result.kind, "reason": result.reason, "text": result.text, "retryAfter": delay}
    value = {"done": None, "discard": result.reason}.get(result.result, details)
    return {"result": {"tag": result.result, "val": value}, "isRaised": is_raised, "effects": _NO_EFFECTS, **fields}


def _to_effects(run: Run) -> _Json:
    published = []
    for message in run.published:
        fields = {
            "eventType": message.event_type,
            "sessionId": message.session_id,
            "contentType": message.content_type,
            "replyTo": message.reply_to,
            "replyToSessionId": message.reply_to_session_id,
            "body": message.body,
        }
        published.append((message.entity, fields))
    return {
        "published": published,
        "writes": list(run.writes.items()),
        "requests": [(request.method, request.url) for request in run.requests],
        "statements": [statement.text for statement in run.statements],
    }


def _decode_document(document: _Json | None) -> wit.Document | None:
    return None if document is None else wit.Document(document["contentType"], bytes(document["body"]))


def _decode_progress(progress: _Json) -> wit.Progress:
    return wit.Progress(
        phase=wit.Phase[progress["phase"].upper()],
        status=_decode_document(progress["status"]),
        output=_decode_document(progress["output"]),
        problem=progress["problem"] and wit.Problem(**progress["problem"]),
        waiting_for=progress["waitingFor"],
    )
