"""The host's rules for a function that has failed: rejecting a signal, reopening operations, and cancelling it."""

from collections.abc import Callable
from copy import copy
from dataclasses import replace
from typing import Any, Literal

from wit_world.imports import workflow as wit

from ...testing._values import RunResult
from .host import Due, Entry, OpenOperation, Record, Report, has_effects, name_of, summarize
from .mailbox import Arrival, FailedOutcome

#: The kinds of the errors that an author has not raised on purpose.
_ACCIDENTAL = {
    *("exception", "error", "json", "bad-body", "bad-result", "component-error"),
    *("needs-step", "nondeterministic", "output-limit", "workflow-invalid", "workflow-limit"),
}
_QUOTED_LENGTH = 200
#: A shorter text can be part of another by chance.
_DISTINCT_LENGTH = 4
#: An `except` block with more operations counts as one that does not re-raise.
_MAX_REHEARSED = 200
_REFUSAL = "The cancellation is pending, because the function may respond to it by repeating or replacing work"


class Recovery:
    """`replay` runs the function on a record, and returns its failure or its response to the journal's last entry."""

    def __init__(self, record: Record, now: int, replay: Callable[[Record], RunResult | Report]) -> None:
        self._record = record
        self._now = now
        self._replay = replay

    def reject(self, offered: Due | None, receive_id: int | None) -> Arrival | None:
        """Removes the signal that the function's error names, or else the only one that it can mean."""
        record = self._record
        if offered and offered.cause in record.signals:
            is_meant = not self._holds_signal() if receive_id is None else receive_id == offered.operation.id
            if is_meant:
                record.signals.remove(offered.cause)
                return offered.cause
        if record.is_cancellation_pending:
            return None
        for entry in record.journal:
            if entry.due and entry.due.operation.id == receive_id and self._retract([entry.due.operation]):
                return entry.due.cause
        return None

    def reopen_failures(self, error: wit.Problem, *, only_cancellable: bool = False) -> list[OpenOperation]:
        """Reopens the operations whose failures a join has held back, and which the error quotes."""
        quoted = [it for it in self._quoted_operations(error) if it.is_cancellable or not only_cancellable]
        reopened = [
            OpenOperation(it.id, it.operation, self._record.clock, it.attention, it.key, it.max_attempts)
            for it in quoted
        ]
        # A loop can repeat an error, and the function has then acted on the older ones.
        while reopened and not self._retract(reopened):
            del reopened[0]
        return reopened

    def handle_failure(self, failure: RunResult, offered: Due | None, outcome: Any) -> RunResult | None:
        """Cancels the workflow, or suspends it and returns its failure. The function has failed on `outcome`."""
        record = self._record
        error = _to_problem(failure)
        if record.is_cancellation_pending and self.reopen_failures(error, only_cancellable=True):
            record.is_interrupted = True
            return None
        if isinstance(outcome, wit.Outcome_Cancelled):
            if record.is_interrupted and self._is_conclusion(error):
                record.end(wit.Ending_Cancelled())
                return None
        elif record.is_cancellation_pending and offered:
            remaining = self._substitute_cancellation(failure, offered, outcome)
            if remaining is None:
                return None
            failure = remaining
        elif record.is_cancellation_pending and record.journal[0].commands is None:
            # It has restarted, and has done nothing since.
            record.end(wit.Ending_Cancelled())
            return None
        return self._suspend(failure, offered, outcome)

    def check_interruption(self) -> RunResult | None:
        """Reviews a cancellation that is about to replace a failed step or call. A refusal suspends the workflow."""
        record = self._record
        is_next = record.is_interrupted and record.is_cancellation_pending and record.journal[-1].commands is not None
        due = record.next_due() if is_next else None
        outcome = record.interrupt(due, self._now).cause.outcome if due else None
        if due is None or not isinstance(outcome, wit.Outcome_Cancelled):
            return None
        response = self._try_outcome(due.operation, outcome)
        error = wit.Problem("repair-refused", f"`{name_of(due.operation.operation)}` had failed")
        if isinstance(response, RunResult) or self._review(due.operation, None, response, error) == "follow":
            return None
        return self._suspend(RunResult("failed", kind=error.kind, text=f"{error.text}\n{_REFUSAL}"), None, None)

    def _suspend(self, failure: RunResult, offered: Due | None, outcome: Any) -> RunResult:
        error = _to_problem(failure)
        origins = [offered.operation] if offered and _quotes(error, outcome) else self._quoted_operations(error)
        prefix = f"{name_of(origins[-1].operation)}: " if origins else ""
        if prefix not in error.text:
            failure = replace(failure, text=prefix + error.text)
        self._record.is_suspended = True
        self._record.problem = _to_problem(failure)
        return failure

    def _substitute_cancellation(self, failure: RunResult, offered: Due, outcome: Any) -> RunResult | None:
        """Raises the cancellation in place of the outcome. Returns the failure that remains if that is not possible."""
        record = self._record
        assert record.cancellation
        operation = offered.operation
        has_succeeded = isinstance(outcome, wit.Outcome_Returned)
        if not has_succeeded and not operation.is_cancellable:
            return failure
        is_failed_step = isinstance(operation.operation, wit.Operation_Step) and not has_succeeded
        if (is_failed_step or isinstance(outcome, wit.Outcome_Received)) and record.awaits_cancelled_callee():
            operation.is_cancelled = True
            record.is_interrupted = True
            return None
        cancelled = record.cancellation.outcome
        response = self._try_outcome(operation, cancelled)
        if isinstance(response, RunResult):
            if not self._is_conclusion(_to_problem(response)):
                return response
            record.end(wit.Ending_Cancelled())
            return None
        match self._review(operation, outcome, response, _to_problem(failure)):
            case "refuse":
                return replace(failure, text=f"{failure.text}\n{_REFUSAL}")
            case "end":
                record.end(wit.Ending_Cancelled())
            case "follow":
                record.is_interrupted = True
                record.journal = self._journal_without([operation])
                record.operations[operation.id] = operation
                record.finish(Due(self._now, record.cancellation, operation), cancelled, self._now, response.commands)
        return None

    def _review(
        self, operation: OpenOperation, outcome: Any, response: Report, error: wit.Problem
    ) -> Literal["follow", "end", "refuse"]:
        """The cancellation hides the outcome, so the response may be a retry or an alternative."""
        assert self._record.cancellation
        has_succeeded = isinstance(outcome, wit.Outcome_Returned)
        if has_succeeded and not _openings(response) and _reraises(response):
            return "end"
        if has_succeeded and not operation.is_cancellable:
            return "refuse"
        if not _openings(response) or not has_effects(operation.operation):
            return "follow"
        reason = self._record.cancellation.outcome.value
        after_failure = self._try_outcome(operation, FailedOutcome(wit.Problem("unspecified", reason)))
        differs = isinstance(after_failure, RunResult) or _answered(Entry(self._now), response).compare(after_failure)
        if differs and not (has_succeeded and self._repeats(operation, response)):
            # Only a cancellation reaches this code.
            return "follow"
        last, repeats = self._rehearse(operation, response)
        reraises = isinstance(last, Report) and _reraises(last)
        if (reraises and not repeats) if has_succeeded else (reraises or not repeats):
            return "follow"
        is_same_error = isinstance(last, RunResult) and _to_problem(last) == error
        return "end" if not differs and is_same_error and error.kind not in _ACCIDENTAL else "refuse"

    def _rehearse(self, replaced: OpenOperation, response: Report) -> tuple[RunResult | Report, bool]:
        """Replays the `except` block as if its operations succeeded. Returns its end, and whether it repeats work."""
        assert self._record.cancellation
        journal = self._journal_without([replaced])
        entry = Entry(self._now, wit.Resumption(replaced.id, self._record.cancellation.outcome))
        operations = {it.id: it for it in self._record.operations.values() if it is not replaced}
        outcomes = []
        repeats = False
        for _ in range(_MAX_REHEARSED):
            repeats |= self._repeats(replaced, response)
            if any(isinstance(command, wit.Command_End) for command in response.commands):
                break
            for opening in _openings(response):
                operations[opening.id] = OpenOperation(opening.id, opening.operation, self._now)
                outcomes.append(wit.Resumption(opening.id, _imagine_outcome(opening.operation)))
            outcomes = [it for it in outcomes if it.outcome and wit.Command_Abandon(it.id) not in response.commands]
            if not outcomes:
                break
            journal.append(_answered(entry, response))
            entry = Entry(self._now, outcomes.pop(0))
            del operations[entry.resumption.id]
            following = self._try_journal([*journal, entry], list(operations.values()))
            if isinstance(following, RunResult):
                return following, repeats
            response = following
        return response, repeats

    def _repeats(self, replaced: OpenOperation, response: Report) -> bool:
        """Whether the response opens the replaced operation again, or a compensation that has already run."""
        inputs = {key: value for entry in self._record.journal for key, value in entry.inputs.items()}
        ended = [(it.due.operation, it.resumption.outcome) for it in self._journal_without([replaced]) if it.due]
        names = set()
        finished: list[object] = []
        for operation, outcome in [*ended, (replaced, None)]:
            name = _identify(operation, {})
            if operation.is_cancellable and has_effects(operation.operation) and name in names:
                # The next round of a loop needs its own compensation.
                finished.clear()
            if not operation.is_cancellable and isinstance(outcome, wit.Outcome_Returned):
                finished.append(_identify(operation, inputs))
            names.add(name)
        return any(
            name_of(it.operation) == name_of(replaced.operation) or _identify(it, response.inputs()) in finished
            for it in _openings(response)
        )

    def _is_conclusion(self, error: wit.Problem) -> bool:
        """Whether the function has turned its cancellation into this error on purpose."""
        is_deliberate = error.kind is not None and error.kind not in _ACCIDENTAL
        return is_deliberate and all(it.is_cancellable for it in self._quoted_operations(error))

    def _holds_signal(self) -> bool:
        """Whether the function has got a signal, and has not acted since."""
        for entry in reversed(self._record.journal):
            if entry.commands:
                break
            if entry.due and isinstance(entry.resumption.outcome, wit.Outcome_Received):
                return True
        return False

    def _quoted_operations(self, error: wit.Problem) -> list[OpenOperation]:
        return [it.due.operation for it in self._record.journal if it.due and _quotes(error, it.resumption.outcome)]

    def _journal_without(self, operations: list[OpenOperation]) -> list[Entry]:
        ids = {operation.id for operation in operations}
        return [entry for entry in self._record.journal if entry.due is None or entry.due.operation.id not in ids]

    def _retract(self, operations: list[OpenOperation]) -> bool:
        """Removes these operations' outcomes and reopens them, if the journal fits without them."""
        record = self._record
        reopened = {operation.id: operation for operation in operations}
        removed = [entry for entry in record.journal if entry.due and entry.due.operation.id in reopened]
        if any(entry.commands not in (None, [], [f"abandon #{entry.resumption.id}"]) for entry in removed):
            return False
        journal = self._journal_without(operations)
        if isinstance(self._try_journal(journal, [*record.operations.values(), *operations]), RunResult):
            return False
        record.journal = journal
        record.operations |= reopened
        return True

    def _try_outcome(self, operation: OpenOperation, outcome: Any) -> RunResult | Report:
        journal = [*self._journal_without([operation]), Entry(self._now, wit.Resumption(operation.id, outcome))]
        return self._try_journal(journal, [it for it in self._record.operations.values() if it is not operation])

    def _try_journal(self, journal: list[Entry], operations: list[OpenOperation]) -> RunResult | Report:
        """Replays a copy, so that the workflow does not change."""
        trial = replace(
            self._record,
            journal=list(map(copy, journal)),
            operations={it.id: replace(it, call=copy(it.call)) for it in operations},
            step_counts=copy(self._record.step_counts),
        )
        return self._replay(trial)


def _openings(response: Report) -> list[wit.Opening]:
    return [command.value for command in response.commands if isinstance(command, wit.Command_Open)]


def _reraises(response: Report) -> bool:
    return wit.Command_End(wit.Ending_Cancelled()) in response.commands


def _answered(entry: Entry, response: Report) -> Entry:
    return replace(entry, commands=summarize(response.commands), inputs=response.inputs())


def _identify(opened: OpenOperation | wit.Opening, inputs: dict[int, Any]) -> tuple[object, ...]:
    return name_of(opened.operation), getattr(opened.operation.value, "session_id", None), inputs.get(opened.id)


def _imagine_outcome(operation: Any) -> Any:
    match operation:
        case wit.Operation_Step() | wit.Operation_Call():
            return wit.Outcome_Returned(None)
        case wit.Operation_Receive(wit.Receive(timeout=None)):
            return None
    return wit.Outcome_Elapsed()


def _to_problem(failure: RunResult) -> wit.Problem:
    return wit.Problem(failure.kind or failure.reason, failure.text)


def _quotes(error: wit.Problem, outcome: Any) -> bool:
    """Whether the error is this outcome's failure, or wraps it."""
    if not isinstance(outcome, FailedOutcome):
        return False
    is_distinct = len(outcome.value.text.encode()) >= _DISTINCT_LENGTH or outcome.value.kind == error.kind
    return is_distinct and outcome.value.text[:_QUOTED_LENGTH] in error.text
