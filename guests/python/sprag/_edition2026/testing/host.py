"""The host's rules for one workflow, on virtual time. They run no handler code; `workflows.py` does that.

Times are milliseconds since 1970.
"""

import hashlib
import math
import re
from collections import Counter
from dataclasses import dataclass, field, replace
from itertools import islice
from typing import Any, NamedTuple

from wit_world.imports import types
from wit_world.imports import workflow as wit

from ...testing._values import Call, StepTry
from ...workflow import StepProgress
from .mailbox import Arrival, read_json

_FIRST_BACKOFF = 1_000
_LONGEST_BACKOFF = 30_000
_MAX_OPEN = 1_000
_MAX_RUNNING = 100
_MAX_OPERATIONS = 20_000
_MAX_DELAY = 3_650 * 86_400_000
_MAX_NAME_BYTES = 500
_MAX_KEY_BYTES = 1 << 10


class Report(NamedTuple):
    """The arguments of `report`."""

    commands: list[Any]
    notes: list[Any]

    def inputs(self) -> dict[int, Any]:
        """By operation, a step's arguments or a receive's key."""
        arguments = dict(note.value for note in self.notes if isinstance(note, wit.Note_Arguments))
        keys = dict(note.value for note in self.notes if isinstance(note, wit.Note_Key))
        return arguments | {operation_id: read_json(key) for operation_id, key in keys.items()}

    def attentions(self) -> dict[int, Any]:
        return dict(note.value for note in self.notes if isinstance(note, wit.Note_Attention))

    def limits(self) -> dict[int, Any]:
        return dict(note.value for note in self.notes if isinstance(note, wit.Note_Limits))


@dataclass
class OpenOperation:
    id: int
    operation: Any
    opened_at: int
    attention: Any = wit.Attention.AWAITED
    #: A step's idempotency key, or the members by which a receive selects its signal.
    key: Any = None
    max_attempts: int | None = None
    #: The cancellation has been raised at this wait, or passed on to this call's callee.
    is_cancelled: bool = False
    #: A call or a begun step stays open when it is abandoned, because its outcome is still delivered.
    is_abandoned: bool = False
    call: Call | None = None
    answer: Arrival | None = None
    failed_tries: int = 0
    first_try_at: int | None = None
    next_try_at: int | None = None
    has_crashed: bool = False
    #: The step has begun, and its try has not ended.
    is_running: bool = False
    #: The outcome of a step, while it waits for the steps beside it.
    kept: Arrival | None = None
    #: The function has failed on the kept result, and gets it again after the others.
    is_refused: bool = False
    #: A failure has made the function stop waiting for it, so the step does not begin beside a compensation.
    is_deferred: bool = False

    @property
    def has_begun(self) -> bool:
        return self.is_running or self.kept is not None

    @property
    def has_kept_failure(self) -> bool:
        return self.kept is not None and isinstance(self.kept.outcome, wit.Outcome_Failed)

    @property
    def is_cancellable(self) -> bool:
        return getattr(self.operation.value, "cancellable", True)

    @property
    def is_interruptible(self) -> bool:
        if isinstance(self.operation, wit.Operation_Step):
            return self.operation.value.cancellable and self.failed_tries > 0
        return self.call is None


class Due(NamedTuple):
    """An operation that is ready to end, or a step that is ready for a try."""

    time: int
    cause: Arrival
    operation: OpenOperation


@dataclass
class Entry:
    """An outcome in the journal, or the start."""

    time: int
    resumption: Any = None
    #: The function's response. None if it failed after a step, whose result is recorded anyway.
    commands: list[str] | None = None
    inputs: dict[int, Any] = field(default_factory=dict)
    #: The operation that has ended, and its cause.
    due: Due | None = None
    #: The outcome is a failure, after which the function has stopped awaiting a step.
    defers_steps: bool = False

    def compare(self, report: Report) -> wit.Problem | None:
        """The reason why a replay's response does not fit, if there is one."""
        commands = summarize(report.commands)
        if commands != self.commands:
            return wit.Problem("nondeterministic", f"a replay gave {commands}, but the journal has {self.commands}")
        for operation_id, value in report.inputs().items():
            if self.inputs.get(operation_id, value) != value:
                opening = next(command for command in commands if command.startswith(f"open #{operation_id} "))
                what = "other arguments" if isinstance(value, bytes) else "another key"
                return wit.Problem("nondeterministic", f"a replay gave {opening!r} {what} than the journal has")
        return None


@dataclass
class Record:
    """The workflow of one type in one session. It exists before the start if signals arrive early."""

    event_type: str
    session_id: str | None
    #: None until the start.
    phase: str | None = None
    message: Any = None
    metadata: dict[str, Any] = field(default_factory=dict)
    #: Determines the steps' keys and the function's random numbers.
    seed: str = ""
    clock: int = 0
    journal: list[Entry] = field(default_factory=list)
    operations: dict[int, OpenOperation] = field(default_factory=dict)
    step_counts: Counter[str] = field(default_factory=Counter)
    signals: list[Arrival] = field(default_factory=list)
    cancellation: Arrival | None = None
    is_cancellation_raised: bool = False
    #: The last wake failed, and the workflow waits for its resubmission.
    is_suspended: bool = False
    #: It has failed, and gets its cancellation in place of the next outcome.
    is_interrupted: bool = False
    #: The function has ended, and gets its last outcome again once no step is running.
    is_draining: bool = False
    #: The function returned `transient`, and its wake is redelivered at this time.
    redeliver_at: int = 0
    status: Any = None
    output: Any = None
    problem: Any = None
    tries: list[StepTry] = field(default_factory=list)
    reports: list[StepProgress] = field(default_factory=list)
    calls: list[Call] = field(default_factory=list)
    dead_letters: list[Any] = field(default_factory=list)

    @property
    def awaited(self) -> list[OpenOperation]:
        return [operation for operation in self.operations.values() if not operation.is_abandoned]

    @property
    def running(self) -> list[OpenOperation]:
        return [operation for operation in self.operations.values() if operation.is_running]

    @property
    def is_cancellation_pending(self) -> bool:
        return self.cancellation is not None and not self.is_cancellation_raised

    def begin(self, message: types.Message, seed: str, now: int) -> None:
        self.phase = "running"
        self.message = message
        self.seed = seed
        self.clock = now
        self.journal = [Entry(now)]
        self.operations = {}
        self.step_counts = Counter()
        if self.is_cancellation_raised:
            self.cancellation = None
            self.is_cancellation_raised = False
            self.is_interrupted = False

    def progress(self) -> wit.Progress:
        waiting_for = [
            name_of(operation.operation)
            for operation in self.awaited
            if operation.attention != wit.Attention.IDLE or isinstance(operation.operation, wit.Operation_Step)
        ]
        if self.is_suspended:
            return wit.Progress(wit.Phase.FAILED, self.status, None, self.problem, waiting_for)
        return wit.Progress(wit.Phase[str(self.phase).upper()], self.status, self.output, self.problem, waiting_for)

    def cancel(self, cancellation: Arrival) -> None:
        self.cancellation = cancellation
        self._cancel_calls()

    def interrupt(self, due: Due, now: int) -> Due:
        """In a workflow that has failed, replaces a timer or a try with the cancellation. Messages still go first.

        A timer also raises a cancellation that has waited for a callee.
        """
        if self.cancellation is None or self.is_cancellation_raised:
            return due
        operation = due.operation
        is_try = due.cause.outcome is None and operation.is_cancellable
        is_timer = isinstance(due.cause.outcome, wit.Outcome_Elapsed) and operation.attention == self._foreground()
        raises = (is_try or is_timer) if self.is_interrupted else (is_timer and self.cancellation.time <= due.time)
        return Due(now, self.cancellation, operation) if raises else due

    def resume(self) -> None:
        self.is_suspended = False
        self.problem = None

    def _raise_cancellation(self) -> None:
        self.is_cancellation_raised = True
        for operation in self.operations.values():
            is_idle = operation.attention == wit.Attention.IDLE
            is_exempt = is_idle and isinstance(operation.operation, wit.Operation_Sleep | wit.Operation_Receive)
            operation.is_cancelled |= operation.is_interruptible and not is_exempt
            # An untried step would otherwise run after the compensation has begun.
            if isinstance(operation.operation, wit.Operation_Step):
                operation.is_cancelled |= operation.is_cancellable

    def _cancel_calls(self) -> None:
        for operation in self.operations.values():
            if operation.call and operation.answer is None and operation.operation.value.cancellable:
                operation.is_cancelled = True
                operation.call.is_cancelled = True

    def next_wake(self) -> int | None:
        """When the workflow needs its next turn. None if only a message can continue it."""
        if self.phase != "running" or self.is_suspended:
            return None
        if self.journal[-1].commands is None:
            return max(self.clock, self.redeliver_at)
        due = self.next_due()
        return None if due is None else max(due.time, self.redeliver_at)

    def next_due(self) -> Due | None:
        """The next operation on the agenda. Steps that have begun precede all others."""
        if begun := [_due_step(it) for it in self.operations.values() if it.has_begun]:
            return min(begun, key=self._begun_order)
        candidates = self._candidates()
        first = min(candidates, key=_time_order, default=None)
        if first and isinstance(first.cause.outcome, wit.Outcome_Cancelled) and self._may_be_compensating():
            untried = (due for due in candidates if due.cause.outcome is None and due.operation.failed_tries == 0)
            return min(untried, key=_time_order, default=first)
        return first

    def _begun_order(self, due: Due) -> tuple[float, ...]:
        """Results, then tries, then refused results, then failures."""
        step = due.operation
        return (step.has_kept_failure, step.is_refused, step.is_running != self.is_draining, *_time_order(due))

    def begin_steps(self, first: OpenOperation, now: int) -> None:
        """Begins this step, and the others that are due before the next outcome."""
        # A step that is not cancellable may compensate one that the function has stopped waiting for.
        has_unawaited = any(it.is_abandoned or it.attention != wit.Attention.AWAITED for it in self.running)
        first.is_running = True
        if self.is_draining or (self.is_interrupted and self.is_cancellation_pending):
            return
        failures = [_due_step(it) for it in self.operations.values() if it.has_kept_failure]
        for due in sorted(self._candidates() + failures, key=_time_order)[: _MAX_RUNNING - len(self.running)]:
            if due.cause.outcome is not None or due.time > now:
                break
            due.operation.is_running = due.operation.is_cancellable or not has_unawaited

    def drain_if_ending(self, commands: list[Any]) -> None:
        """If these commands end the function, aborts the tries of races' losers, and waits for the other tries."""
        if not any(isinstance(command, wit.Command_End) for command in commands):
            return
        for step in self.running:
            if step.is_cancellable and (step.is_abandoned or wit.Command_Abandon(step.id) in commands):
                step.is_running = False
                self.forget_try(step)
        self.is_draining = bool(self.running)

    def may_offer_early(self, step: OpenOperation) -> bool:
        """Whether the function is offered this step's failure before the running steps have ended."""
        others = (it for it in self.operations.values() if it is not step)
        is_first = not any(it.kept and not it.is_refused for it in others)
        return step.has_kept_failure and is_first and bool(self.running) and not self.is_draining

    def accepts_early(self, failed: OpenOperation, response: Report) -> bool:
        """Whether this response to an early failure cannot be a compensation for a step that is still running."""
        commands = [it for it in response.commands if it != wit.Command_Abandon(failed.id)]
        if not summarize(commands):
            return True
        if any(isinstance(command, wit.Command_End) for command in commands):
            return False
        attentions = {it.id: it.attention for it in self.awaited if it is not failed}
        for command in commands:
            if isinstance(command, wit.Command_Open):
                attentions[command.value.id] = wit.Attention.AWAITED
            elif isinstance(command, wit.Command_Abandon):
                attentions.pop(command.value, None)
        attentions |= response.attentions()
        # A function that waits for a queue of jobs awaits no operation itself.
        foremost = wit.Attention.AWAITED if wit.Attention.AWAITED in attentions.values() else wit.Attention.BACKGROUND
        return all(it.is_abandoned or attentions.get(it.id) == foremost for it in self.running)

    def expects_other_results(self, step: OpenOperation) -> bool:
        others = (it for it in self.operations.values() if it is not step)
        return any(it.has_begun and not it.has_kept_failure and not it.is_refused for it in others)

    def forget_try(self, step: OpenOperation) -> None:
        """Makes a step whose try has left no result due again, unless it is abandoned."""
        step.kept = None
        if step.is_abandoned:
            del self.operations[step.id]

    def _candidates(self) -> list[Due]:
        """The tries that have not begun, and the first wait. Messages keep their order, whatever their times."""
        foreground = self._foreground()
        agenda = [
            Due(max(cause.time, operation.opened_at), cause, operation)
            for operation in self.operations.values()
            if not operation.has_begun
            for cause in self._causes(operation, foreground)
        ]
        if self.awaits_cancelled_callee():
            agenda = self._before_cancellation(agenda)
        candidates = [due for due in agenda if due.cause.outcome is None]
        if waits := [due for due in agenda if due.cause.outcome is not None]:
            candidates.append(min(waits, key=_wait_order))
        return candidates

    def _awaits_effect(self) -> bool:
        return any(it.attention == wit.Attention.AWAITED and has_effects(it.operation) for it in self.awaited)

    def _may_be_compensating(self) -> bool:
        """After a failure, an untried step may be a compensation, so it runs before the cancellation."""
        has_failure = any(it.due and isinstance(it.resumption.outcome, wit.Outcome_Failed) for it in self.journal)
        return has_failure and self.is_cancellation_pending and not self.is_interrupted

    def awaits_cancelled_callee(self) -> bool:
        """The function must not compensate while a callee is still at work, or before it has got its success."""
        foreground = self._foreground()
        calls = (it for it in self.awaited if it.call and it.is_cancelled and it.attention == foreground)
        may_succeed = any(it.answer is None or isinstance(it.answer.outcome, wit.Outcome_Returned) for it in calls)
        return self.is_cancellation_pending and may_succeed

    def _before_cancellation(self, agenda: list[Due]) -> list[Due]:
        """Omits whatever would raise the cancellation, and the later causes of the same operations, except timers."""
        raised_at = {
            it.operation.id: it.cause[:2] for it in agenda if isinstance(it.cause.outcome, wit.Outcome_Cancelled)
        }
        kept = []
        for due in agenda:
            is_replaced = self.is_interrupted and due.cause.outcome is None and due.operation.is_cancellable
            is_earlier = due.cause[:2] < raised_at.get(due.operation.id, (math.inf,))
            if isinstance(due.cause.outcome, wit.Outcome_Elapsed) or (is_earlier and not is_replaced):
                kept.append(due)
        return kept

    def _causes(self, operation: OpenOperation, foreground: Any) -> list[Arrival]:
        if self.cancellation and operation.is_cancelled and operation.call is None:
            timeout = getattr(operation.operation.value, "timeout", None)
            if timeout is not None and self.is_cancellation_pending:
                return [self.cancellation, Arrival(operation.opened_at + timeout, outcome=wit.Outcome_Elapsed())]
            return [self.cancellation]
        causes = []
        match operation.operation:
            case wit.Operation_Step() if operation.is_deferred and not operation.failed_tries and self._awaits_effect():
                pass
            case wit.Operation_Step():
                causes.append(_due_step(operation).cause)
            case wit.Operation_Sleep() | wit.Operation_Receive() if (
                operation.attention == wit.Attention.IDLE and self.signals
            ):
                pass  # A kept signal can still win a later race against this timer.
            case wit.Operation_Sleep(delay):
                causes.append(Arrival(operation.opened_at + delay, outcome=wit.Outcome_Elapsed()))
            case wit.Operation_Receive(wit.Receive(event_types, timeout)):
                causes += islice((it for it in self.signals if it.outcome.fits(event_types, operation.key)), 1)
                if timeout is not None:
                    causes.append(Arrival(operation.opened_at + timeout, outcome=wit.Outcome_Elapsed()))
            case wit.Operation_Call() if operation.answer:
                answer = operation.answer
                if self.cancellation and operation.is_cancelled and isinstance(answer.outcome, wit.Outcome_Failed):
                    if self.is_cancellation_pending and operation.attention.value > foreground.value:
                        return []
                    answer = answer._replace(outcome=self.cancellation.outcome)
                causes.append(answer)
        is_affected = self.is_cancellation_pending and operation.attention == foreground
        if self.cancellation and is_affected and operation.is_interruptible:
            causes.append(self.cancellation)
        return causes

    def retry(self, step: OpenOperation, retry_after: int | None, now: int) -> bool:
        """Schedules the next try after a failed one. Returns false if the step's time or tries are used up."""
        first_try_at = now if step.first_try_at is None else step.first_try_at
        give_up_after = step.operation.value.give_up_after
        deadline = math.inf if give_up_after is None else first_try_at + give_up_after
        if now >= deadline or step.failed_tries + 1 >= (step.max_attempts or math.inf):
            return False
        backoff = min(_FIRST_BACKOFF * 2**step.failed_tries, _LONGEST_BACKOFF)
        step.next_try_at = int(min(now + max(backoff, retry_after or 0), deadline))
        step.first_try_at = first_try_at
        step.failed_tries += 1
        return True

    def finish(self, due: Due, outcome: Any, time: int, commands: list[Any]) -> None:
        """Ends an operation, and adds its outcome to the journal. `apply` then follows the function's `commands`."""
        if isinstance(outcome, wit.Outcome_Received):
            self.signals.remove(due.cause)
        is_awaited = not due.operation.is_abandoned and due.operation.attention == wit.Attention.AWAITED
        is_observed = is_awaited or bool(summarize(commands))
        if isinstance(outcome, wit.Outcome_Cancelled) and self.is_cancellation_pending and is_observed:
            self._raise_cancellation()
        del self.operations[due.operation.id]
        due.operation.kept = None
        self.clock = time
        self.journal.append(Entry(time, wit.Resumption(due.operation.id, outcome), due=due))

    def _foreground(self) -> Any:
        """The attention of the operations that take a pending cancellation."""
        attentions = (operation.attention for operation in self.awaited)
        return min(attentions, key=lambda attention: attention.value, default=wit.Attention.AWAITED)

    def attend(self, entry: Entry, response: Report) -> None:
        for operation_id, attention in response.attentions().items():
            if operation := self.operations.get(operation_id):
                was_awaited = operation.attention == wit.Attention.AWAITED
                operation.is_deferred |= entry.defers_steps and was_awaited and operation.is_cancellable
                operation.is_deferred &= attention != wit.Attention.AWAITED
                operation.attention = attention

    def _defers_steps(self, entry: Entry, response: Report) -> bool:
        if entry.resumption is None or not isinstance(entry.resumption.outcome, wit.Outcome_Failed):
            return False
        attentions = response.attentions()
        steps = (it for it in self.awaited if isinstance(it.operation, wit.Operation_Step))
        return any(it.attention == wit.Attention.AWAITED != attentions.get(it.id, it.attention) for it in steps)

    def check(self, report: Report, finished: OpenOperation | None) -> wit.Problem | None:
        """The reason why the host would refuse the response to the end of `finished`, if there is one."""
        awaited = {operation.id for operation in self.awaited if operation is not finished}
        if any(isinstance(it, wit.Note_Key) and len(it.value[1].encode()) > _MAX_KEY_BYTES for it in report.notes):
            return wit.Problem("workflow-invalid", f"a receive's key must have at most {_MAX_KEY_BYTES} bytes")
        if any((limits.timeout or 0) > _MAX_DELAY for limits in report.limits().values()):
            return wit.Problem("workflow-invalid", "a step cannot wait for more than 3650 days")
        for command in report.commands:
            match command:
                case wit.Command_Open(wit.Opening(operation_id, operation)):
                    if reason := _check_operation(operation):
                        return wit.Problem("workflow-invalid", reason)
                    # A workflow that has failed at the limit needs room for its compensation.
                    if operation_id >= _MAX_OPERATIONS * (2 if self.cancellation else 1):
                        return wit.Problem("workflow-limit", f"a journal holds at most {_MAX_OPERATIONS} operations")
                    awaited.add(operation_id)
                case wit.Command_Abandon(operation_id):
                    awaited.discard(operation_id)
                case wit.Command_End():
                    return None
        if not awaited:
            text = "the function waits for something that is not a step, a sleep, a receive or a call"
            return wit.Problem("workflow-invalid", text)
        if len(awaited) > _MAX_OPEN:
            return wit.Problem("workflow-limit", f"at most {_MAX_OPEN} operations can be open at a time")
        return None

    def apply(self, report: Report) -> list[OpenOperation]:
        """Follows the function's response to the journal's last entry. Returns the calls to send."""
        self.journal[-1].commands = summarize(report.commands)
        self.journal[-1].defers_steps = self._defers_steps(self.journal[-1], report)
        inputs = report.inputs()
        self.journal[-1].inputs = inputs
        max_attempts = {operation_id: limits.max_attempts for operation_id, limits in report.limits().items()}
        calls = []
        for command in report.commands:
            match command:
                case wit.Command_Open(wit.Opening(operation_id, operation)):
                    opened = OpenOperation(operation_id, operation, self.clock, key=inputs.get(operation_id))
                    if isinstance(operation, wit.Operation_Step):
                        name = operation.value.name
                        self.step_counts[name] += 1
                        opened.key = derive(self.seed, name, self.step_counts[name])
                        opened.max_attempts = max_attempts.get(operation_id)
                    self.operations[operation_id] = opened
                    if self.prepare_call(opened):
                        calls.append(opened)
                case wit.Command_Abandon(operation_id) if operation_id not in self.operations:
                    pass  # Nothing awaits the operation that has just failed.
                case wit.Command_Abandon(operation_id):
                    abandoned = self.operations[operation_id]
                    abandoned.is_abandoned = True
                    if not abandoned.call and not abandoned.has_begun:
                        del self.operations[operation_id]
                case wit.Command_SetStatus(status):
                    self.status = status
                case wit.Command_End(ending):
                    self.end(ending)
        self.attend(self.journal[-1], report)
        return calls

    def prepare_call(self, opened: OpenOperation) -> bool:
        """Returns whether the operation is a call that has to be sent."""
        is_call = isinstance(opened.operation, wit.Operation_Call)
        if is_call and not (opened.is_cancellable and self.is_cancellation_pending):
            opened.call = _to_call(opened.operation.value, self.session_id)
        return opened.call is not None

    def end(self, ending: Any) -> None:
        match ending:
            case wit.Ending_Restarted(document):
                content = document or wit.Document(None, b"")
                message = replace(self.message, content_type=content.content_type, body=content.body)
                self.begin(message, derive(self.seed, "restart"), self.clock)
                return
            case wit.Ending_Returned(output):
                self.phase = "completed"
                self.output = output
            case wit.Ending_Discarded(reason):
                self.phase = "failed"
                self.problem = wit.Problem("discarded", reason)
            case wit.Ending_Cancelled():
                self.phase = "cancelled"
                self.problem = wit.Problem("cancelled", self.cancellation.outcome.value if self.cancellation else "")
        if self.phase != "completed":
            self._cancel_calls()
        self.operations = {}


def _check_operation(operation: Any) -> str | None:
    name = name_of(operation)
    if len(name.encode()) > _MAX_NAME_BYTES or re.search("[\x00-\x1f\x7f-\x9f]", name):
        return f"the name {name[:100]!r} has control characters, or more than {_MAX_NAME_BYTES} bytes"
    match operation:
        case wit.Operation_Step(step) if not step.name.strip():
            return "a step needs a name"
        case wit.Operation_Call(call) if not call.event_type.strip():
            return "a call needs a type"
        case (
            wit.Operation_Sleep(delay)
            | wit.Operation_Receive(wit.Receive(timeout=delay))
            | wit.Operation_Step(wit.Step(give_up_after=delay))
        ) if (delay or 0) > _MAX_DELAY:
            return f"`{name}` cannot wait for more than 3650 days"
    return None


def _due_step(step: OpenOperation) -> Due:
    cause = step.kept or Arrival(step.opened_at if step.next_try_at is None else step.next_try_at)
    return Due(cause.time, cause, step)


def _time_order(due: Due) -> tuple[float, ...]:
    return (due.time, due.cause.time, due.cause.order, due.operation.id)


def _wait_order(due: Due) -> tuple[float, ...]:
    """Virtual time never moves back, so the times of messages agree with their order."""
    return (due.cause.time, due.cause.order, due.operation.attention.value, due.operation.id)


def derive(*parts: object) -> str:
    return hashlib.sha256(repr(parts).encode()).hexdigest()[:32]


def has_effects(operation: Any) -> bool:
    return isinstance(operation, wit.Operation_Step | wit.Operation_Call)


def name_of(operation: Any) -> str:
    match operation:
        case wit.Operation_Step(step):
            return f"step {step.name}"
        case wit.Operation_Receive(receive):
            return f"receive {' or '.join(receive.event_types)}"
        case wit.Operation_Call(call):
            return f"call {call.event_type} at {call.entity}"
    return "sleep"


def summarize(commands: list[Any]) -> list[str]:
    """The part of the commands that a replay must repeat."""
    summary = []
    for command in commands:
        match command:
            case wit.Command_Open(opening):
                summary.append(f"open #{opening.id} {name_of(opening.operation)}")
            case wit.Command_Abandon(operation_id):
                summary.append(f"abandon #{operation_id}")
            case wit.Command_End():
                summary.append("end")
    return summary


def _to_call(call: wit.Call, session_id: str | None) -> Call:
    body = call.input.body if call.input else b""
    return Call(body, call.entity, call.event_type, call.session_id or session_id)
