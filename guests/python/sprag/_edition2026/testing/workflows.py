"""The fake of the `workflow` interface. `Workflows` routes messages, and a `Turn` runs a function once.

A turn replays the journal, takes due operations from the agenda, and stops after one step. It needs no thread:
`report` and `end_step` resume the generator `Turn._instruct`.
"""

from collections.abc import Generator
from contextvars import ContextVar
from dataclasses import replace
from datetime import datetime, timedelta
from typing import TYPE_CHECKING, Any

from wit_world.imports import types
from wit_world.imports import workflow as wit

from ... import Failure, Message, _time, failed
from ..._net import traffic
from ..._workflow_errors import to_data
from ..._workflow_loop import WorkflowLoop, executions, from_document, to_document
from ...testing._run import current, current_for
from ...testing._values import NO_ANSWER, Call, DeadLetter, RunResult, StepTry, WorkflowState
from ...testing._workflow_sources import repeatable_sources
from ...workflow import CANCEL_WORKFLOW, StepProgress, _to_progress
from .host import Due, OpenOperation, Record, Report, derive
from .mailbox import Arrival, FailedOutcome, SignalOutcome, has_room
from .recovery import Recovery

if TYPE_CHECKING:
    from ...testing import TestHost

_MAX_TURNS = 25_000
_RETENTION_MILLIS = 7 * 86_400_000
_REDELIVERY_DELAY = timedelta(seconds=1)
# A function can catch every cancellation and wait again, so unwinding it may never end.
_MAX_UNWIND_ROUNDS = 100

_declarations: ContextVar[dict[str, list[str]]] = ContextVar("declarations")


def declare(event_type: str, receives: list[str]) -> None:
    _declarations.get()[event_type] = receives


def report(commands: list[Any], notes: list[Any]) -> Any:
    return current().turn.respond(Report(commands, notes))


def end_step(tried: Any) -> Any:
    return current().turn.respond(tried)


def describe_error(details: wit.ErrorDetails) -> None:
    current().turn.error_details = details


def error_data() -> str | None:
    return current().turn.last_outcome.data


def get_progress(event_type: str) -> wit.Progress | None:
    run = current_for("read a workflow's progress")
    record = run.host._workflows.records.get((event_type, run.message.session_id))
    return record.progress() if record and record.phase else None


def report_progress(value: wit.Document) -> None:
    current().turn.progress.append(from_document(value))


def get_step_progress(_event_type: str) -> list[wit.StepProgress]:
    """A try takes no time, so no query runs during one."""
    return []


class Workflows:
    """The workflows of one test host."""

    def __init__(self, host: "TestHost") -> None:
        self.host = host
        self.records: dict[tuple[str, str | None], Record] = {}
        self._receives: dict[str, list[str]] = {}
        self._arrivals = 0

    def describe(self, world: Any) -> list[str]:
        self._receives = {}
        token = _declarations.set(self._receives)
        try:
            return world.describe().event_types
        finally:
            _declarations.reset(token)

    def claims(self, event_type: str) -> bool:
        if event_type == CANCEL_WORKFLOW:
            return bool(self._receives)
        return event_type in self._receives or any(event_type in signals for signals in self._receives.values())

    def deliver(self, message: types.Message, metadata: dict[str, Any]) -> RunResult:
        record = self.records.get((message.event_type, message.session_id))
        is_running = record is not None and record.phase == "running"
        if message.event_type == CANCEL_WORKFLOW:
            result = self._cancel(message)
        elif message.event_type not in self._receives:
            result = self._keep_signal(message)
        elif not is_running:
            result = self._start(message, metadata)
        elif message.event_type in self._receives[message.event_type]:
            result = self._keep_signal(message)
        elif record and record.cancellation:
            text = f"workflow {message.event_type} has not finished with its cancellation; resubmit this after its end"
            result = RunResult("dead-letter", reason="still-running", text=text)
        else:
            result = RunResult("discard", reason=f"workflow {message.event_type} is already running in this session")
        self._run_turns(result)
        return result

    def run_due(self) -> RunResult:
        effects = RunResult("done")
        failure = self._run_turns(effects)
        if failure is None:
            return effects
        return replace(effects, result=failure.result, kind=failure.kind, reason=failure.reason, text=failure.text)

    def next_wake(self) -> datetime | None:
        earliest = self._earliest()
        return None if earliest is None else _time(earliest[0])

    def inspect(self, event_type: str, session_id: str | None) -> WorkflowState | None:
        record = self.records.get((event_type, session_id))
        if record is None or record.phase is None:
            return None
        return WorkflowState(
            **vars(_to_progress(record.progress())),
            tries=list(record.tries),
            reports=list(record.reports),
            calls=list(record.calls),
            dead_letters=[Message(message) for message in record.dead_letters],
        )

    def answer(self, call: Call, reply: Any) -> RunResult:
        for record in self.records.values():
            for operation in record.operations.values():
                if operation.call is call and operation.answer is None:
                    self._keep_answer(operation, reply)
                    return self.run_due()
        raise ValueError(f"no workflow waits for an answer to this call of {call.event_type}")

    def resubmit(self, event_type: str, session_id: str | None) -> RunResult:
        record = self.records.get((event_type, session_id))
        if record is None or not record.is_suspended:
            raise ValueError(f"workflow {event_type} has no failed event in the session {session_id}")
        reopened = self._recovery(record).reopen_failures(record.problem)
        record.resume()
        for operation in reopened:
            if record.prepare_call(operation):
                self._send(record, operation)
        due = None if reopened else record.next_due()
        if due and due.operation.call and isinstance(due.cause.outcome, wit.Outcome_Failed):
            due.operation.call = replace(due.operation.call)
            due.operation.answer = None
            self._send(record, due.operation)
        return self.run_due()

    def expire_signals(self) -> None:
        for record in self.records.values():
            while record.phase != "running" and record.signals and self._has_expired(record.signals[0].time):
                signal = record.signals.pop(0)
                if not signal.outcome.is_accounted_for:
                    self._dead_letter(signal, "not-received")

    def _has_expired(self, time: int) -> bool:
        return time + _RETENTION_MILLIS <= self.host._millis()

    def _dead_letter(self, signal: Arrival, reason: str) -> None:
        signal.outcome.is_accounted_for = True
        self.host.dead_letters.append(DeadLetter(Message(signal.outcome.value.message), reason))

    def _finish_turn(self, record: Record, calls: list[OpenOperation]) -> None:
        for operation in calls:
            self._send(record, operation)
        if record.phase != "running":
            for signal in record.signals:
                self._dead_letter(signal, "not-received")
            record.signals = []

    def _arrive(self, outcome: Any) -> Arrival:
        self._arrivals += 1
        return Arrival(self.host._millis(), self._arrivals, outcome)

    def _start(self, message: types.Message, metadata: dict[str, Any]) -> RunResult:
        key = (message.event_type, message.session_id)
        early_signals = self.records[key].signals if key in self.records else []
        record = Record(*key, metadata=metadata, signals=list(early_signals))
        record.begin(message, derive(*key, message.event_id), message.enqueued_at)
        effects = RunResult("done")
        turn = Turn(self.host, record, effects, takes_operations=False)
        if failure := turn.execute():
            return replace(failure, logs=effects.logs)
        self.records[key] = record
        for signal in early_signals:
            signal.outcome.is_accounted_for = True
        self._finish_turn(record, turn.calls)
        return effects

    def _keep_signal(self, message: types.Message) -> RunResult:
        signal = self._arrive(SignalOutcome(wit.Signal(message, None)))
        keys = [(name, message.session_id) for name, signals in self._receives.items() if message.event_type in signals]
        records = [self.records.setdefault(key, Record(*key)) for key in keys]
        recipients = [it for it in records if it.phase in (None, "running") or self._has_expired(it.clock)]
        reason = None if recipients else "not-received"
        for record in recipients:
            if has_room(record.signals, message):
                record.signals.append(signal)
                signal.outcome.is_accounted_for |= record.phase == "running"
            else:
                reason = "workflow-limit"
        if reason is None:
            return RunResult("done")
        self._dead_letter(signal, reason)
        return RunResult("dead-letter", reason=reason)

    def _cancel(self, message: types.Message) -> RunResult:
        request = Message(message).json() if message.body else {}
        outcome = wit.Outcome_Cancelled(request.get("reason") or "the workflow was cancelled")
        result = RunResult("discard", reason="the session has no running workflow that has not been cancelled")
        for record in self.records.values():
            is_named = record.session_id == message.session_id and request.get("workflow") in (None, record.event_type)
            if not is_named or record.phase != "running" or (record.cancellation and not request.get("force")):
                continue
            record.cancel(self._arrive(outcome))
            record.is_interrupted = record.is_suspended
            record.resume()
            if request.get("force"):
                record.clock = self.host._millis()
                record.end(wit.Ending_Cancelled())
                self._finish_turn(record, [])
            result = RunResult("done")
        return result

    def _send(self, record: Record, operation: OpenOperation) -> None:
        assert operation.call
        entity = operation.call.entity
        if self.host.destinations is not None and entity.partition("/")[0] not in self.host.destinations:
            self._keep_answer(operation, failed("call-refused", f"{entity} is not among the test host's destinations"))
            return
        record.calls.append(operation.call)
        reply = self.host.call(operation.call) if self.host.call else NO_ANSWER
        if reply is not NO_ANSWER:
            self._keep_answer(operation, reply)

    def _keep_answer(self, operation: OpenOperation, reply: Any) -> None:
        if isinstance(reply, Failure):
            if reply.kind is None:
                raise TypeError("a call can fail only with sprag.failed(...); use NO_ANSWER for a callee that retries")
            outcome = FailedOutcome(wit.Problem(reply.kind, str(reply)), to_data(reply))
        elif isinstance(reply, bytes):
            outcome = wit.Outcome_Returned(wit.Document("application/octet-stream", reply))
        else:
            outcome = wit.Outcome_Returned(to_document("the reply", reply))
        operation.answer = self._arrive(outcome)

    def _earliest(self) -> tuple[int, Record] | None:
        wakes = [(wake, record) for record in self.records.values() if (wake := record.next_wake()) is not None]
        return min(wakes, key=lambda wake: wake[0], default=None)

    def _run_turns(self, effects: RunResult) -> RunResult | None:
        """Runs the turns that are due, and adds their effects. Returns the first failure of a function."""
        first_failure = None
        for _ in range(_MAX_TURNS):
            earliest = self._earliest()
            if earliest is None or earliest[0] > self.host._millis():
                return first_failure
            failure = self._wake(earliest[1], effects)
            first_failure = first_failure or failure
        raise RuntimeError(f"workflows took {_MAX_TURNS} turns without waiting; does one loop or restart forever?")

    def _wake(self, record: Record, effects: RunResult) -> RunResult | None:
        if refusal := self._recovery(record).check_interruption():
            return refusal
        turn = Turn(self.host, record, effects, takes_operations=True)
        failure = turn.execute()
        calls = turn.calls
        if turn.has_finished_step and failure is None:
            turn = Turn(self.host, record, effects, takes_operations=False)
            failure = turn.execute()
        self._finish_turn(record, calls)
        if failure is None:
            return None
        if failure.result == "transient":
            delay = max(failure.retry_after or _REDELIVERY_DELAY, _REDELIVERY_DELAY)
            record.redeliver_at = self.host._millis() + delay // timedelta(milliseconds=1)
            return failure
        offered = turn.offered.operation if turn.offered else None
        if offered and offered.id in record.operations and offered.kept and record.expects_other_results(offered):
            offered.is_refused = True
            return None
        for step in [it for it in record.operations.values() if it.has_kept_failure]:
            record.forget_try(step)
        recovery = self._recovery(record)
        if failure.result == "dead-letter" and (signal := recovery.reject(turn.offered, turn.error_details.signal)):
            record.dead_letters.append(signal.outcome.value.message)
            self._dead_letter(signal, failure.reason or "")
            return None
        failure = recovery.handle_failure(failure, turn.offered, turn.last_outcome if turn.offered else None)
        self._finish_turn(record, [])
        return failure

    def _recovery(self, record: Record) -> Recovery:
        return Recovery(record, self.host._millis(), self._run_trial)

    def _run_trial(self, record: Record) -> RunResult | Report:
        turn = Turn(self.host, record, RunResult("done"), takes_operations=False)
        return turn.execute() or turn.new_response


class Turn:
    """One call of `handle` for a workflow."""

    def __init__(self, host: "TestHost", record: Record, effects: RunResult, *, takes_operations: bool) -> None:
        self._host = host
        self._record = record
        self._effects = effects
        self._takes_operations = takes_operations
        self._now = host._millis()
        self._clock_millis = self._now
        self._problem: wit.Problem | None = None
        #: The operation whose outcome the function has not accepted yet.
        self.offered: Due | None = None
        self.has_finished_step = False
        #: The number of log lines before an early offer, until that is accepted.
        self._lines_before_offer: int | None = None
        self.progress: list[Any] = []
        self.last_outcome: Any = None
        #: The function's response to the journal's last entry, if the journal did not have it.
        self.new_response = Report([], [])
        self.error_details = wit.ErrorDetails(None, None)
        #: The calls that the function has opened, to be sent after the turn.
        self.calls: list[OpenOperation] = []

    def execute(self) -> RunResult | None:
        """Returns the failure, if the function fails."""
        with self._host._begin_run(self._record.message, self._record.metadata) as (run, clock):
            self._run = run
            self._clock = clock
            run.turn = self
            run.is_outside_step = True
            self._instructions = self._instruct()
            self._instructions.send(None)
            with repeatable_sources(run, self._record.seed):
                result = run.execute(self._handle)
        self._effects.requests += run.requests
        self._effects.logs += run.logs[: self._lines_before_offer]
        if self._lines_before_offer is not None:
            return None
        if self._problem:
            return RunResult("failed", kind=self._problem.kind, text=self._problem.text)
        return None if result.result == "done" else result

    def respond(self, report: Any) -> Any:
        """Takes the function's commands or a step's result, and returns the next instruction."""
        if self._run.refusal or self._run.stub_error:
            return wit.Instruction_Stop()
        try:
            return self._instructions.send(report)
        except StopIteration:
            return wit.Instruction_Stop()

    def _handle(self, message: types.Message) -> types.Success:
        try:
            return self._host._world().handle(message)
        finally:
            refusal = self._run.refusal
            self._run.is_muted = True
            self._run.is_outside_step = True
            while executions:
                with traffic.Traffic():
                    _unwind(executions.pop().loop)
            self._run.refusal = refusal

    def _set_clock(self, millis: int) -> None:
        # `move_to` would change TZ in the environment, which the run has replaced.
        self._clock.shift(timedelta(milliseconds=millis - self._clock_millis))
        self._clock_millis = millis

    def _instruct(self) -> Generator[Any, Any, None]:
        record = self._record
        journal = record.journal
        due = record.next_due() if self._takes_operations and record.running else None
        if due and due.operation.is_running and due.operation.is_abandoned:
            yield from self._replay_until_opened(due.operation)
            yield from self._try_step(due.operation)
            return
        # The journal has no attention, so every replay reports it again.
        for operation in record.operations.values():
            operation.attention = wit.Attention.AWAITED
            operation.is_deferred = False
        for entry in journal:
            is_new = entry.commands is None
            self._set_clock(entry.time)
            self._run.is_muted = not is_new
            self.offered = entry.due if is_new else None
            self.last_outcome = entry.resumption and entry.resumption.outcome
            response = yield entry.resumption and wit.Instruction_Resume(entry.resumption)
            self._problem = record.check(response, None) if is_new else entry.compare(response)
            if self._problem:
                return
            if is_new:
                self.new_response = response
                self.calls += record.apply(response)
            else:
                record.attend(entry, response)
        self.offered = None
        self._run.is_muted = False
        # A restart begins another journal, and calls are answered between turns.
        while self._takes_operations and record.journal is journal and not self.calls:
            due = record.next_due()
            if due is None or due.time > self._now:
                return
            due = record.interrupt(due, self._now)
            step = due.operation
            if due.cause.outcome is None:
                if not step.is_abandoned:
                    yield from self._try_and_deliver(step)
                return
            yield from self._offer(due, due.cause.outcome, max(record.clock, due.time))
            if self._problem or record.is_draining:
                return

    def _replay_until_opened(self, step: OpenOperation) -> Generator[Any, Any, None]:
        """The function drops the code of a step when it abandons it."""
        self._run.is_muted = True
        for entry in self._record.journal:
            self._set_clock(entry.time)
            self.last_outcome = entry.resumption and entry.resumption.outcome
            response = yield entry.resumption and wit.Instruction_Resume(entry.resumption)
            if any(isinstance(it, wit.Command_Open) and it.value.id == step.id for it in response.commands):
                break
        self._run.is_muted = False

    def _try_and_deliver(self, step: OpenOperation) -> Generator[Any, Any, None]:
        """Continues the execution that ran the step, so that the next replay finds a dependency on its variables."""
        record = self._record
        journal = record.journal
        yield from self._try_step(step)
        due = record.next_due()
        if record.may_offer_early(step):
            yield from self._offer_early(step)
        elif due and due.operation is step and step.kept:
            yield from self._offer(due, step.kept.outcome, self._now)
            self.has_finished_step = record.journal is journal

    def _offer_early(self, step: OpenOperation) -> Generator[Any, Any, None]:
        """Passes a step's failure to the function while others run. Unless it is accepted, it follows their results."""
        assert step.kept
        record = self._record
        due = Due(self._now, step.kept, step)
        self.last_outcome = due.cause.outcome
        self._lines_before_offer = len(self._run.logs)
        response = yield wit.Instruction_Resume(wit.Resumption(step.id, due.cause.outcome))
        if record.check(response, step) is None and record.accepts_early(step, response):
            self._lines_before_offer = None
            self.has_finished_step = True
            record.finish(due, due.cause.outcome, self._now, response.commands)
            self.calls += record.apply(response)

    def _offer(self, due: Due, outcome: Any, at: int) -> Generator[Any, Any, None]:
        """Passes an outcome to the function, and records it unless the function fails."""
        record = self._record
        record.is_draining = False
        operation = due.operation
        # The last result of the begun steps is recorded whatever the function does with it.
        if operation.kept and not operation.has_kept_failure and not record.expects_other_results(operation):
            record.finish(due, outcome, at, [])
        lines = len(self._run.logs)
        self.offered = due
        self._set_clock(at)
        self.last_outcome = outcome
        response = yield wit.Instruction_Resume(wit.Resumption(due.operation.id, outcome))
        self._problem = record.check(response, operation)
        if self._problem:
            return
        self.offered = None
        record.drain_if_ending(response.commands)
        if record.is_draining:
            # The function gets this outcome again.
            del self._run.logs[lines:]
            return
        if operation.id in record.operations:
            record.finish(due, outcome, at, response.commands)
        self.calls += record.apply(response)

    def _try_step(self, step: OpenOperation) -> Generator[Any, Any, None]:
        self._record.begin_steps(step, self._now)
        run = self._run
        name = step.operation.value.name
        key = step.key
        number = step.failed_tries + 1
        # The ids of published messages follow from `event_id`, and timers and expiries count from `enqueued_at`.
        run.message = replace(run.message, event_id=key, enqueued_at=self._now)
        run.attempt = number
        run.delivery_count = number
        self._set_clock(self._now)
        run.is_outside_step = False
        tried = yield wit.Instruction_RunStep(wit.StepTry(step.id, key))
        run.is_outside_step = True
        data = self.error_details.data
        self.error_details = wit.ErrorDetails(None, None)
        result = run.conclude(types.Success_Done() if isinstance(tried, wit.StepResult_Returned) else tried.value)
        run.exceeded_limit = None
        run.denied_destination = None
        if self._host.crash_in_steps and not step.has_crashed:
            step.has_crashed = True
            result = RunResult("crashed")
        self._record.tries.append(StepTry(name, key, number, result.result, result.text, _time(self._now)))
        self._record.reports += [StepProgress(name, number, value) for value in self.progress]
        if result.result == "crashed":
            return
        step.is_running = False
        if result.result == "done":
            outcome = wit.Outcome_Returned(tried.value)
            self._host._commit(run, self._effects)
        elif result.result in ("failed", "dead-letter"):
            outcome = FailedOutcome(wit.Problem(result.kind or result.reason, result.text), data)
        elif self._record.retry(step, tried.value.value.retry_after, self._now):
            self._record.forget_try(step)
            return
        else:
            text = f"step {name}: gave up at try {number}: {result.text}"
            outcome = FailedOutcome(wit.Problem("gave-up", text))
        step.kept = Arrival(self._now, outcome=outcome)


def _unwind(loop: WorkflowLoop) -> None:
    """Ends a stopped function's tasks now, so that their `finally` blocks cannot run during a later message."""
    # The host would never have run this code, so its errors do not count.
    loop.set_exception_handler(lambda _loop, _context: None)
    for _ in range(_MAX_UNWIND_ROUNDS):
        if not loop.tasks:
            break
        for task in list(loop.tasks):
            task.cancel()
        loop.run_until_idle()
    loop.close()
