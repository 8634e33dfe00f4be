"""The values that a test passes to the fake host and gets back."""

from collections.abc import Iterator, MutableMapping
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from enum import Enum
from typing import Any, NamedTuple

from .. import Message
from .._arguments import from_json, to_json, to_text
from .._session import key_prefix
from ..workflow import Progress, StepProgress


class State(dict[str, bytes]):
    """Committed state: a dict from keys to bytes."""

    def get_json(self, key: str, default: Any = None) -> Any:
        """The value read as JSON, or `default` if the key is absent."""
        return from_json(self[key]) if key in self else default

    def set_json(self, key: str, value: object) -> None:
        """Sets a key to a value written as JSON."""
        self[key] = to_json("value", value, allow_nan=True)

    def session(self, session_id: str) -> "SessionState":
        """The keys that `state.session` has in this session. Changes to the result change this state."""
        return SessionState(self, key_prefix(to_text("session_id", session_id)))


class SessionState(MutableMapping[str, bytes]):
    """One session's part of the committed state: a mapping from keys, without their prefix, to bytes."""

    def __init__(self, state: State, prefix: str) -> None:
        self._state = state
        self._prefix = prefix

    def __getitem__(self, key: str) -> bytes:
        return self._state[self._prefix + key]

    def __setitem__(self, key: str, value: bytes) -> None:
        self._state[self._prefix + key] = value

    def __delitem__(self, key: str) -> None:
        del self._state[self._prefix + key]

    def __iter__(self) -> Iterator[str]:
        return (key.removeprefix(self._prefix) for key in sorted(self._state) if key.startswith(self._prefix))

    def __len__(self) -> int:
        return sum(key.startswith(self._prefix) for key in self._state)

    def __repr__(self) -> str:
        return repr(dict(self))

    def get_json(self, key: str, default: Any = None) -> Any:
        """The value read as JSON, or `default` if the key is absent."""
        return self._state.get_json(self._prefix + key, default)

    def set_json(self, key: str, value: object) -> None:
        """Sets a key to a value written as JSON."""
        self._state.set_json(self._prefix + key, value)


@dataclass
class Limits:
    """The limits of one run, named as in `sprag.toml`. Sizes are in bytes."""

    body: int = 1 << 20
    outgoing: int = 1000
    outgoing_bytes: int = 16 << 20
    http_requests: int = 32
    http_bytes: int = 4 << 20


@dataclass
class _Content:
    body: bytes

    def text(self) -> str:
        """The body as UTF-8 text."""
        return self.body.decode()

    def json(self) -> Any:
        """The body as JSON."""
        return from_json(self.body)


@dataclass
class Published(_Content):
    """A message that the handler published, or set a timer for."""

    entity: str
    event_type: str
    message_id: str
    session_id: str | None
    correlation_id: str | None
    content_type: str | None
    properties: dict[str, Any]
    at: datetime | None
    """The scheduled time."""
    reply_to: str | None = None
    reply_to_session_id: str | None = None


class Timer(NamedTuple):
    """A pending timer."""

    name: str
    message: Published


@dataclass
class Request(_Content):
    """An HTTP request that the handler sent."""

    method: str
    url: str
    headers: dict[str, str]
    """Names are in lower case."""


@dataclass
class Response:
    """The response that an HTTP stub returns."""

    status: int = 200
    headers: dict[str, str | list[str]] = field(default_factory=dict)
    """A list repeats its header."""
    json: Any = None
    body: str | bytes | None = None


class Statement(NamedTuple):
    """A SQL statement that the handler ran."""

    database: str
    text: str
    parameters: list[Any]


@dataclass
class SqlError:
    """The database's error, for a SQL stub to return."""

    code: str
    text: str
    constraint: str | None = None


class LogLine(NamedTuple):
    """A line that the handler logged."""

    level: str
    text: str


@dataclass
class RunResult:
    """The result and the effects of one run."""

    result: str
    """`done`, `discard`, `handoff`, `transient`, `failed` or `dead-letter`."""
    kind: str | None = None
    reason: str | None = None
    text: str | None = None
    retry_after: timedelta | None = None
    external_id: str | None = None
    expected_by: datetime | None = None
    published: list[Published] = field(default_factory=list)
    """Empty unless the run committed."""
    statements: list[Statement] = field(default_factory=list)
    """Empty unless the run committed."""
    requests: list[Request] = field(default_factory=list)
    logs: list[LogLine] = field(default_factory=list)


@dataclass
class Call(_Content):
    """A call that a workflow made."""

    entity: str
    event_type: str
    session_id: str | None
    is_cancelled: bool = False
    """Whether the workflow has passed a cancellation on to the callee."""


class _NoAnswer(Enum):
    NO_ANSWER = "no answer"


NO_ANSWER = _NoAnswer.NO_ANSWER
"""A call stub returns this to leave the call open, until the test passes it to `TestHost.answer`."""


class DeadLetter(NamedTuple):
    """A signal that a workflow has refused, or has not received."""

    message: Message
    reason: str


class StepTry(NamedTuple):
    """One try of a workflow's step."""

    name: str
    key: str
    number: int
    """Counted from 1."""
    result: str
    """`done`, `transient`, `failed`, `dead-letter`, or `crashed` if the test host dropped it."""
    text: str | None
    at: datetime


@dataclass
class WorkflowState(Progress):
    """A workflow's progress and history, at the time at which the test asked."""

    tries: list[StepTry]
    reports: list[StepProgress]
    """Every value that its steps have passed to `report_progress`, in order."""
    calls: list[Call]
    dead_letters: list[Message]
    """The signals that the function refused with `dead_letter`. `TestHost.dead_letters` has all others too."""
