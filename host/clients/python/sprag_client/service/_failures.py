"""The exceptions that end a handler, and their results."""

import traceback
from dataclasses import replace
from datetime import timedelta

from ._arguments import check_name, to_milliseconds
from ._driver_errors import is_transient
from ._log import log
from ._results import Result
from ._text import escape_surrogates

_SHOWN_EFFECTS = 20


class Failure(Exception):
    """The exception that `failed`, `transient`, `dead_letter` and `discard` create. Raise it to end the handler."""

    def __init__(self, text: str, members: dict[str, str | int]) -> None:
        super().__init__(text, members)
        self.members = members
        """The members of the result, such as `result` and `kind`."""

    def __str__(self) -> str:
        return str(self.args[0])


class Refusal(Failure):
    """The library fails a job that has reported no error. Its SQL may have committed, so this is not its answer."""


def failed(kind: str, text: str, retry_after: timedelta | None = None) -> Failure:
    """Fails the event and blocks its session. `kind` is a short, stable name that retry rules can match."""
    return Failure(text, {"result": "failed", "kind": check_name("kind", kind), **_delay(retry_after)})


def transient(text: str, retry_after: timedelta | None = None) -> Failure:
    """A temporary failure, such as an outage. The message is redelivered after at least `retry_after`."""
    return Failure(text, {"result": "transient", **_delay(retry_after)})


def dead_letter(reason: str, text: str) -> Failure:
    """Moves the message to the dead-letter queue without a retry."""
    return Failure(text, {"result": "dead-letter", "reason": check_name("reason", reason)})


def discard(reason: str) -> Failure:
    """Skips the message and drops its effects. Inside `once`, it rolls the transaction back."""
    return Failure(reason, {"result": "discard", "reason": escape_surrogates(str(reason))})


def locked(text: str) -> Failure:
    """Another job holds a lock that `once` needs. The message waits, and uses no delivery."""
    return Failure(text, {"result": "wait"})


def once_aborted(text: str) -> Refusal:
    return Refusal(text, {"result": "failed", "kind": "once-aborted"})


def transaction_ended() -> Refusal:
    return once_aborted(
        "the job rolled its transaction back, closed it, or caught a database error that aborted it. Let the error "
        "leave the job, or put the statement in a savepoint. Some of the job's statements may have committed without "
        "the marker, so check its data before you resubmit the message",
    )


def once_refused(problem: str) -> Refusal:
    return Refusal(f"once rolled the job back, because {problem}", {"result": "failed", "kind": "once-refused"})


def once_conflict() -> Refusal:
    return Refusal(
        "once has already run for another message with this id, whose session, type or body differs. This job has "
        "not run. Send the message with a new id, or run it with `sprag resubmit --again`. If you have edited the "
        "message, resubmit it without the edit",
        {"result": "failed", "kind": "once-conflict"},
    )


def after_once(refused: list[str]) -> Failure:
    """Takes a description of each refused effect."""
    lines = refused[:_SHOWN_EFFECTS]
    if hidden := len(refused) - len(lines):
        lines.append(f"{hidden} more")
    return Failure(
        "a handler cannot publish, change a timer or discard after once, because a repeat skips the job and could "
        "differ. Publish inside the job instead. Unless the handler rolled it back, the job's SQL has committed, and "
        "a resubmission will not send these messages. Refused:" + "".join(f"\n- {line}" for line in lines),
        {"result": "failed", "kind": "after-once"},
    )


def connection_lost() -> Failure:
    return transient("the job's database connection was lost or closed, and a job never continues on a new one")


def has_result(error: BaseException | None, result: str) -> bool:
    return isinstance(error, Failure) and error.members["result"] == result


def is_temporary(error: BaseException) -> bool:
    """Whether `report` makes this error a transient result."""
    return has_result(error, "transient") if isinstance(error, Failure) else is_transient(error)


def _delay(retry_after: timedelta | None) -> dict[str, str | int]:
    return {} if retry_after is None else {"retry_after_ms": to_milliseconds("retry_after", retry_after)}


def report(error: BaseException, is_cancellation: bool = False) -> Result:
    if isinstance(error, Failure):
        members = dict(error.members)
    elif is_transient(error):
        members = {"result": "transient"}
    else:
        members = {"result": "failed", "kind": "exception"}
        if not is_cancellation:
            # Nothing else sees this error, so the log is where the application's error tracker finds it.
            log.error("a handler raised an exception", exc_info=error)
    if members["result"] != "discard":
        members["text"] = escape_surrogates(str(error) or type(error).__name__)
    if members["result"] not in ("discard", "wait"):
        members["stack"] = escape_surrogates("".join(traceback.format_exception(error)))
    return replace(Result.create(**members), cause="refused" if isinstance(error, Refusal) else None)


def report_refused(error: BaseException) -> Result:
    """Reports an error that the job has not raised, so that no caller takes it for the job's answer."""
    return replace(report(error), cause="refused")
