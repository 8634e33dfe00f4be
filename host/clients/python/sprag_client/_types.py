"""Messages, replies and errors."""

import json
from collections.abc import Mapping, Sequence
from dataclasses import KW_ONLY, dataclass
from datetime import datetime, timedelta
from typing import Any, Literal

from ._json import loads

PendingStatus = Literal["parked", "retrying", "handed-off", "pending"]


@dataclass(frozen=True)
class Message:
    """A message or a query. A `str` body is sent as text, `bytes` unchanged, and any other value as JSON."""

    type: str
    body: object = None
    _: KW_ONLY
    session: str | None = None
    id: str | None = None
    """Default: a new UUID for each operation."""
    headers: Mapping[str, str | int | float | bool] | None = None
    content_type: str | None = None
    correlation_id: str | None = None
    at: datetime | timedelta | None = None
    """For sends: the delivery time, with a time zone, or the delay until delivery."""
    ttl: timedelta | None = None
    """For sends: the time to live."""


@dataclass(frozen=True)
class Reply:
    """The handler's reply. If it did not reply, `type` is None and `body` is empty. A workflow's result has no type."""

    type: str | None
    content_type: str | None
    body: bytes

    @property
    def text(self) -> str:
        """The body as UTF-8 text."""
        return self.body.decode()

    def json(self, **options: Any) -> Any:
        """Parses the body like `json.loads`, without rounding a number. Returns None for an empty body."""
        return loads(self.body.decode(json.detect_encoding(self.body)), **options) if self.body else None


@dataclass(frozen=True)
class CallReference:
    """Identifies a call or a sent message."""

    entity: str
    message_id: str
    endpoint: str | None = None
    request: str | None = None
    """Tells this call from another one with the same id."""


@dataclass(frozen=True)
class Repeat:
    """A result belongs to an earlier request with the same id."""

    body_differs: bool | None
    """Whether the earlier request had another body. None if the host does not know."""


class SpragError(Exception):
    """The base of all errors, except the `TypeError` or `ValueError` for an invalid argument."""

    def __init__(
        self, message: str, message_ids: Sequence[str] = (), http_status: int | None = None, code: str | None = None
    ) -> None:
        super().__init__(message)
        self.message_ids = list(message_ids)
        """The ids of the operation's messages, in order. Empty for a query."""
        self.message_id = message_ids[0] if message_ids else None
        self.http_status = http_status
        """None if the last attempt got no response."""
        self.code = code
        """The code for `sprag explain`."""

    def __reduce__(self) -> tuple[Any, ...]:
        # Task queues pickle errors. The default would call a subclass's constructor with the wrong arguments.
        return Exception.__new__, (type(self), *self.args), self.__dict__


class OutcomeUnknown(SpragError):
    """The host may have stored the messages. To continue, repeat the operation with the ids in this error."""

    message_id: str


class CallFailed(SpragError):
    """The handler of a call or a query did not succeed."""

    def __init__(
        self, kind: str, text: str, outcome: str, message_ids: Sequence[str] = (), code: str | None = None
    ) -> None:
        super().__init__(f"{kind}: {text}", message_ids, 422, code)
        self.kind = kind
        self.text = text
        self.outcome = outcome
        """The event's outcome, such as `failed` or `dead-lettered`."""


class CallPending(SpragError):
    """The call is stored and has no answer yet. Pass `call` to `wait`."""

    message_id: str

    def __init__(self, status: PendingStatus, call: CallReference) -> None:
        super().__init__(f"call {call.message_id} is stored and has no answer yet ({status})", [call.message_id], 202)
        self.status = status
        self.call = call
