"""Carries an error's attributes and its causes between a workflow's code and the host."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, NoReturn

from wit_world.imports import types
from wit_world.imports import workflow as host

from . import Failure, Message, _causes, _json, failed, log
from ._arguments import to_compact_json

_MAX_DATA_BYTES = 16 << 10


class Cancelled(Exception):
    """The operation was cancelled with its workflow, scope or task. Catch it to run compensating steps.

    If `cancel()` of a task or of the operation caused it, it is also an `asyncio.CancelledError`."""

    def __init__(self, reason: str) -> None:
        super().__init__(reason)
        self.reason = reason
        """The reason that the cancellation gave."""


class TimedOut(Failure, TimeoutError):
    """The timeout of `w.scope` has cancelled its block. Its kind is `timed-out`, and it is not a `Cancelled`."""

    def __init__(self, text: str) -> None:
        super().__init__(failed("timed-out", text).failure, text)


class WorkflowMessage(Message):
    """Marks the errors of its payload, because a function can parse it long after it has received it."""

    def __init__(self, raw: types.Message, payload: bytes | None, receive_id: int | None = None) -> None:
        super().__init__(raw, payload)
        #: None for the start message.
        self._receive_id = receive_id

    def text(self) -> str:
        with self._marking_errors():
            return super().text()

    def json(self, **options: Any) -> Any:
        with self._marking_errors():
            return super().json(**options)

    @contextmanager
    def _marking_errors(self) -> Iterator[None]:
        try:
            yield
        except Exception as error:
            vars(error)["_sprag_message"] = self
            raise


def raise_from_function(error: BaseException, has_received: bool) -> NoReturn:
    """Passes the error of a workflow's function to the host."""
    describe(error)
    message = _find_message(error)
    # The host would reject a valid signal for a dead letter that names none.
    if has_received and isinstance(error, Failure) and message and message._receive_id is None:
        raise failed(error.kind or "bad-body", str(error)) from error
    raise error


def describe(error: BaseException) -> None:
    """Call this just before the error is passed to the host."""
    message = _find_message(error)
    data = to_data(error) if isinstance(error, Failure) else None
    if message or data:
        host.describe_error(host.ErrorDetails(data, message._receive_id if message else None))


def report_causes(error: BaseException) -> None:
    """Names the operations whose failures are the error, its causes or the members of its groups."""
    if ids := [vars(link)["_sprag_operation"] for link in _causes.walk(error) if "_sprag_operation" in vars(link)]:
        host.report_causes(ids)


def to_failure(problem: host.Problem, operation_id: int) -> Failure:
    """The exception for the `failed` outcome that the host has just delivered."""
    failure = failed(problem.kind, problem.text)
    vars(failure)["_sprag_operation"] = operation_id
    data = _json.loads(host.error_data() or "{}")
    # A callee in another language can attach any JSON value.
    members = data if isinstance(data, dict) else {"details": data}
    vars(failure).update({name: value for name, value in members.items() if _is_data(name)})
    return failure


def leaves(error: BaseException) -> Iterator[BaseException]:
    if isinstance(error, BaseExceptionGroup):
        for member in error.exceptions:
            yield from leaves(member)
    else:
        yield error


def _find_message(error: BaseException | None) -> WorkflowMessage | None:
    seen = set()
    while error is not None and id(error) not in seen:
        if message := vars(error).get("_sprag_message"):
            return message
        seen.add(id(error))
        error = error.__cause__
    return None


def _is_data(name: str) -> bool:
    return not name.startswith("_") and name not in ("failure", "kind") and not hasattr(Exception, name)


def to_data(failure: Failure) -> str | None:
    kept: dict[str, object] = {}
    data = None
    for name, value in vars(failure).items():
        if not _is_data(name):
            continue
        try:
            extended = to_compact_json("it", kept | {name: value})
        except (TypeError, ValueError, RecursionError) as error:
            log.warn(f"the error's attribute `{name}` is not passed on: {error}")
            continue
        if len(extended) > _MAX_DATA_BYTES:
            log.warn(f"the error's attribute `{name}` is not passed on: all together may have {_MAX_DATA_BYTES} bytes")
            continue
        kept[name] = value
        data = extended.decode()
    return data
