"""Makes sure that a step, which runs some time after its opening, gets the input that its author meant."""

import copy
import dataclasses
import hashlib
import json
import pickle
from collections import deque
from collections.abc import Callable, Mapping, Set
from datetime import date, time, timedelta
from decimal import Decimal
from enum import Enum
from functools import partial
from types import FunctionType
from typing import Any
from uuid import UUID

from . import Message

# A thousand steps can open in one call of the host, whose size is limited.
_MAX_ARGUMENT_LENGTH = 256


class StepCode:
    """The function of a step or an undo, with its arguments as they were at the opening."""

    def __init__(self, function: Callable[..., Any], arguments: tuple[Any, ...]) -> None:
        self._function = function
        self._copy_arguments = _snapshot(arguments) if arguments else tuple

    def call(self, *leading: Any) -> Any:
        return self._function(*leading, *self._copy_arguments())


def _abbreviate(argument: object) -> str:
    """Hashes a long argument."""
    text = canonical(argument)
    return text if len(text) <= _MAX_ARGUMENT_LENGTH else f'"{hashlib.sha256(text.encode()).hexdigest()}"'


def _snapshot(arguments: tuple[Any, ...]) -> Callable[[], tuple[Any, ...]]:
    """A function that returns a new copy of the arguments as they are now."""
    try:
        return partial(pickle.loads, pickle.dumps(arguments))
    except (pickle.PicklingError, AttributeError):
        # This is much slower, but also copies instances of local classes.
        return partial(copy.deepcopy, copy.deepcopy(arguments))


def digest(label: str, arguments: tuple[Any, ...]) -> bytes | None:
    """The same for equal arguments in every build and replay. None if there are no arguments."""
    if not arguments:
        return None
    try:
        return f"[{','.join(map(_abbreviate, arguments))}]".encode()
    except (RecursionError, ValueError) as error:
        raise ValueError(f"an argument of {label} contains itself, or is nested too deeply") from error
    except TypeError as error:
        raise TypeError(
            f"a replay cannot compare the arguments of {label}: {error}. Pass data, such as an id, a dict or a "
            "dataclass, and create other objects in the step"
        ) from error


def canonical(value: Any) -> str:
    """Journals hold digests of this text, so it must never change. It omits class names, which a version may change."""
    try:
        return _ENCODER.encode(value)
    except TypeError:
        # The encoder is much faster than this recursion, but refuses keys such as tuples, and keys of mixed types.
        if isinstance(value, dict):
            members = [f"{canonical(key)}:{canonical(member)}" for key, member in value.items()]
            return f"{{{','.join(sorted(members))}}}"
        if isinstance(value, list | tuple):
            return f"[{','.join(map(canonical, value))}]"
    return canonical(_to_plain_data(value))


def _to_plain_data(value: Any) -> object:
    if isinstance(value, Enum):
        return value.value
    if isinstance(value, Mapping):
        return dict(value)
    if isinstance(value, Set):
        return sorted(map(canonical, value))
    if isinstance(value, deque | range):
        return list(value)
    if isinstance(value, bytes | bytearray):
        return value.hex()
    if isinstance(value, Decimal | UUID | date | time | timedelta):
        return str(value)
    if isinstance(value, Message):
        return [value.event_type, value.payload()]
    # Only a top-level class or function is identified by its name.
    if isinstance(value, type | FunctionType) and "<" not in value.__qualname__:
        return value.__qualname__
    if not isinstance(value, type):
        if dataclasses.is_dataclass(value):
            return {field.name: getattr(value, field.name) for field in dataclasses.fields(value)}
        if hasattr(value, "model_dump"):
            return value.model_dump()
    raise TypeError(f"a value of type {type(value).__name__} has no stable form")


_ENCODER = json.JSONEncoder(default=_to_plain_data, sort_keys=True, separators=(",", ":"))
