"""Checks and converts the SDK's arguments. Given a wrong type, the generated bindings trap."""

import dataclasses
import json
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from typing import Any
from uuid import UUID

from . import _json

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_MILLISECOND = timedelta(milliseconds=1)
# March 1973. A smaller number is a duration or a count of seconds, and would mean "at once" without any warning.
_EARLIEST_TIME = 10**11


def wrong_type(name: str, expected: str, value: object) -> TypeError:
    return TypeError(f"{name} must be {expected}; got {type(value).__name__}")


def to_text(name: str, value: object) -> str:
    if isinstance(value, Enum):
        value = value.value
    if isinstance(value, bool) or not isinstance(value, (str, int, UUID)):
        raise wrong_type(name, "a str", value)
    try:
        return str(value).encode().decode()
    except UnicodeEncodeError as error:
        raise ValueError(f"{name} contains an unpaired surrogate") from error


def to_optional_text(name: str, value: object) -> str | None:
    return None if value is None else to_text(name, value)


def to_display(value: object) -> str:
    """Text for people, such as a log line or the reason for a failure. Any value is accepted."""
    return str(value).encode(errors="backslashreplace").decode()


def to_bytes(name: str, value: object, alternative: str = "json.dumps") -> bytes:
    if isinstance(value, str):
        return to_text(name, value).encode()
    if isinstance(value, (bytes, bytearray, memoryview)):
        return bytes(value)
    raise wrong_type(name, f"str or bytes (use {alternative} for other values)", value)


def to_json(name: str, value: object, *, allow_nan: bool = False) -> bytes:
    try:
        return _json.dumps(value, _STATE_ENCODER if allow_nan else _ENCODER).encode()
    except (TypeError, ValueError) as error:
        raise type(error)(f"{name} cannot be written as JSON: {error}") from error


def from_json(data: bytes, **options: Any) -> Any:
    """Detects the encoding as `json.loads` does, but refuses unpaired surrogates."""
    try:
        text = data.decode(json.detect_encoding(data))
    except UnicodeDecodeError as error:
        raise ValueError(f"JSON must be encoded as UTF-8 or UTF-16: {error}") from error
    return _json.loads(text, **options)


def to_compact_json(name: str, value: object) -> bytes:
    """Without spaces and needless escapes, so that a value that fits into a message also fits into a result."""
    try:
        return _json.dumps(value, _COMPACT_ENCODER).encode(errors="backslashreplace")
    except (TypeError, ValueError) as error:
        raise type(error)(f"{name} cannot be written as JSON: {error}") from error


def _json_value(value: object) -> object:
    # A decimal becomes a string because most JSON readers round a number to a float.
    if isinstance(value, (Decimal, UUID)):
        return str(value)
    if isinstance(value, (date, time)):
        return value.isoformat()
    if isinstance(value, Enum):
        return value.value
    if isinstance(value, (set, frozenset)):
        return list(value)
    if dataclasses.is_dataclass(value):
        return {field.name: getattr(value, field.name) for field in dataclasses.fields(value)}
    raise TypeError(f"it contains a value of type {type(value).__name__}")


_ENCODER = json.JSONEncoder(default=_json_value, allow_nan=False)
_COMPACT_ENCODER = json.JSONEncoder(default=_json_value, allow_nan=False, ensure_ascii=False, separators=(",", ":"))
# NaN and Infinity are not JSON, but `state.get_json` reads them back unchanged.
_STATE_ENCODER = json.JSONEncoder(default=_json_value)


def to_body(json_value: object, body: object) -> bytes | None:
    if body is None:
        return None if json_value is None else to_json("json", json_value)
    if json_value is not None:
        raise TypeError("pass either json or body, not both")
    return to_bytes("body", body, "json=")


def to_integer(name: str, value: object, low: int = -(2**63), high: int = 2**63 - 1) -> int:
    if not isinstance(value, int):
        raise wrong_type(name, "an int", value)
    if not low <= value <= high:
        raise ValueError(f"{name} must be between {low} and {high}")
    return int(value)


def since_epoch(value: datetime) -> timedelta:
    """A naive time is local time, which in a handler is UTC."""
    return (value.replace(tzinfo=UTC) if value.utcoffset() is None else value) - _EPOCH


def to_duration(name: str, value: object) -> int | None:
    if value is None:
        return None
    if isinstance(value, timedelta):
        value = value // _MILLISECOND
    if not isinstance(value, int):
        raise wrong_type(name, "a timedelta or an int of milliseconds", value)
    return to_integer(name, max(value, 0))


def to_millis(name: str, value: object) -> int:
    """Rejects a number, which could mean seconds or milliseconds."""
    if not isinstance(value, timedelta):
        raise wrong_type(name, "a timedelta", value)
    return max(value // _MILLISECOND, 0)


def to_time(name: str, value: object) -> int | None:
    if value is None:
        return None
    if isinstance(value, timedelta):
        value = datetime.now(UTC) + value
    if isinstance(value, datetime):
        value = since_epoch(value) // _MILLISECOND
    if isinstance(value, (int, float)) and _EARLIEST_TIME <= value < 2**63:
        return int(value)
    raise ValueError(f"{name} must be a datetime, a timedelta from now, or milliseconds since 1970")
