"""Reads and writes the JSON text of frames and results."""

import dataclasses
import json
import re
from collections.abc import Mapping
from datetime import date, time
from decimal import Decimal
from enum import Enum
from typing import Any, NoReturn
from uuid import UUID

from .._json import dumps


def refuse_constant(name: str) -> NoReturn:
    raise ValueError(f"{name} is not JSON")


# Numbers are not converted, so that no number of digits is too many.
_SKIPPER = json.JSONDecoder(parse_int=len, parse_float=len, parse_constant=refuse_constant)
_STRING = r'"(?:[^"\\]|\\.)*+"'
_NAME = re.compile(rf"[ \t\r\n]*([{{,])[ \t\r\n]*({_STRING})[ \t\r\n]*:[ \t\r\n]*")
_END = re.compile(r"[ \t\r\n]*}[ \t\r\n]*")
_EMPTY = re.compile(r"[ \t\r\n]*{" + _END.pattern)
_ELEMENT = re.compile(r"[ \t\r\n]*[\[,][ \t\r\n]*+(?!])")
_STRING_OR_BRACKET = re.compile(rf"{_STRING}|([\[{{])|([\]}}])")


def split_object(text: str) -> dict[str, str]:
    """Returns the exact text of each member of a JSON object."""
    members: dict[str, str] = {}
    position = 0
    while (name := _NAME.match(text, position)) and name[1] == ("," if members else "{"):
        position = _skip_value(text, name.end())
        members[_SKIPPER.raw_decode(name[2])[0]] = text[name.end() : position]
    if not (_END if members else _EMPTY).fullmatch(text, position):
        raise ValueError("expected a JSON object")
    return members


def split_array(text: str) -> list[str]:
    """Returns the exact text of each element of a valid JSON array."""
    elements = []
    position = 0
    while start := _ELEMENT.match(text, position):
        position = _skip_value(text, start.end())
        elements.append(text[start.end() : position])
    return elements


def _skip_value(text: str, start: int) -> int:
    try:
        return _SKIPPER.raw_decode(text, start)[1]
    except RecursionError:
        # A deeply nested payload must not make its whole frame unreadable.
        depth = 0
        for token in _STRING_OR_BRACKET.finditer(text, start):
            depth += bool(token[1]) - bool(token[2])
            if not depth:
                return token.end()
        raise ValueError("a JSON value is not closed") from None


def join_object(members: Mapping[str, str]) -> str:
    """The reverse of `split_object`, for names that need no escapes."""
    return "{" + ",".join(f'"{name}":{text}' for name, text in members.items()) + "}"


def _to_plain(value: Any) -> object:
    # A decimal becomes a string because most JSON readers round a number to a float.
    if isinstance(value, Decimal | UUID):
        return str(value)
    if isinstance(value, date | time):
        return value.isoformat()
    if isinstance(value, Enum):
        return value.value
    if hasattr(value, "model_dump"):
        return value.model_dump(mode="json", by_alias=True)
    if dataclasses.is_dataclass(value):
        return {field.name: getattr(value, field.name) for field in dataclasses.fields(value)}
    raise TypeError(f"a value of type {type(value).__name__} cannot be written as JSON")


_ENCODER = json.JSONEncoder(default=_to_plain, ensure_ascii=False, allow_nan=False, separators=(",", ":"))


def to_json(value: object) -> str:
    return escape_surrogates(dumps(value, _ENCODER))


def escape_surrogates(text: str) -> str:
    """UTF-8 cannot hold an unpaired surrogate. Python's escape for one is also JSON's."""
    return text.encode(errors="backslashreplace").decode()
