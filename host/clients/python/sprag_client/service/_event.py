"""Reads the CloudEvent of a `run` frame, and writes one for a unit test."""

import base64
import hashlib
import json
import re
from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import Any

from .._json import loads
from .._protocol import encode_body, id_of, present
from .._types import Message
from ._failures import dead_letter
from ._text import refuse_constant, split_object, to_json

_JSON_TYPE = re.compile(r"\s*(application/json|text/json|[^;]*\+json)\s*(;|$)", re.IGNORECASE)
_TEST_ENDPOINT = "test"


@dataclass(eq=False)
class Event:
    id: str
    """The event's id, which stays the same through retries and resubmissions."""
    type: str
    endpoint: str
    session: str | None
    attempt: int
    """Starts at 1, and rises with each retry or resubmission."""
    delivery_count: int
    """Starts at 1 in each attempt, and rises after a transient result."""
    time: datetime | None
    """When the transport accepted the message."""
    subject: str | None
    correlation_id: str | None
    traceparent: str | None
    tracestate: str | None
    content_type: str | None
    properties: dict[str, Any] = field(repr=False)
    body: bytes = field(repr=False)
    """The payload, without its envelope."""
    key: str
    """Identifies the work across retries, resubmissions and copies. It suits a provider's idempotency key."""
    digest: str = field(repr=False)
    """Differs between messages with another endpoint, session, type or payload."""
    dispatched: int
    """When this delivery began, in milliseconds since 1970."""

    @property
    def text(self) -> str:
        """The payload as text. Invalid UTF-8 is dead-lettered as `bad-body`."""
        try:
            return self.body.decode()
        except ValueError as error:
            raise dead_letter("bad-body", f"{self.type}: {error}") from error

    def json(self, **options: Any) -> Any:
        """Parses the payload like `json.loads`, without rounding. Invalid JSON is dead-lettered as `bad-body`."""
        options.setdefault("parse_constant", refuse_constant)
        try:
            return loads(self.body.decode(json.detect_encoding(self.body)), **options)
        except (ValueError, RecursionError) as error:
            raise dead_letter("bad-body", f"{self.type}: cannot read the payload as JSON: {error}") from error


def read_event(text: str) -> dict[str, Any]:
    """Returns the fields of an `Event`."""
    try:
        return _read_fields(split_object(text))
    except ValueError as error:
        raise ValueError(f"the event is not a CloudEvent from Sprag: {error}") from error


def _read_fields(members: dict[str, str]) -> dict[str, Any]:
    def optional(name: str, kind: type = str) -> Any:
        value = loads(members[name]) if name in members else None
        if value is not None and type(value) is not kind:
            raise ValueError(f"{name} has the wrong type")
        return value

    def required(name: str, kind: type = str, pattern: str | None = None) -> Any:
        value = optional(name, kind)
        if value is None or (pattern and not re.fullmatch(pattern, value)):
            raise ValueError(f"{name} is missing or invalid")
        return value

    required("specversion", pattern=r"1\.0")
    time, content_type = optional("time"), optional("datacontenttype")
    properties = loads(optional("spragproperties") or "{}")
    if not isinstance(properties, dict):
        raise ValueError("spragproperties is not an object")
    return {
        "id": required("id"),
        "type": required("type"),
        "endpoint": required("spragendpoint"),
        "session": optional("spragsession"),
        "attempt": required("spragattempt", int),
        "delivery_count": required("spragdelivery", int),
        "time": time and datetime.fromisoformat(time),
        "subject": optional("subject"),
        "correlation_id": optional("correlationid"),
        "traceparent": optional("traceparent"),
        "tracestate": optional("tracestate"),
        "content_type": optional("spragcontenttype") or content_type,
        "properties": properties,
        "body": _read_payload(members.get("data"), optional("data_base64"), content_type),
        "key": required("spragkey", pattern="[0-9a-f]{64}"),
        "digest": required("spragdigest", pattern="[0-9a-f]{64}"),
        "dispatched": int(required("spragdispatched", pattern="[0-9]{1,18}")),
    }


def _read_payload(data: str | None, data_base64: str | None, content_type: str | None) -> bytes:
    if data is None:
        return base64.b64decode(data_base64 or "", validate=True)
    if content_type is None or _JSON_TYPE.match(content_type):
        return data.encode()
    if not data.startswith('"'):
        raise ValueError("data must be a string unless datacontenttype is JSON")
    return json.loads(data).encode()


def write_event(message: Message, attempt: int, delivery_count: int) -> str:
    id, now = id_of(message), datetime.now(UTC)
    body, content_type = encode_body(message)
    data = base64.b64encode(body.encode() if isinstance(body, str) else body or b"").decode()
    identity = to_json([_TEST_ENDPOINT, message.session, message.type, data])
    attributes = {
        "specversion": "1.0",
        "id": id,
        "type": message.type,
        "time": now,
        "correlationid": message.correlation_id,
        "spragendpoint": _TEST_ENDPOINT,
        "spragsession": message.session,
        "spragattempt": attempt,
        "spragdelivery": delivery_count,
        "spragkey": hashlib.sha256(id.encode()).hexdigest(),
        "spragdigest": hashlib.sha256(identity.encode()).hexdigest(),
        "spragdispatched": str(int(now.timestamp() * 1000)),
        "spragproperties": to_json(dict(message.headers or {})),
        "datacontenttype": content_type,
        "data_base64": data,
    }
    return to_json(present(attributes))
