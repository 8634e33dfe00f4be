"""The messages that a workflow has not received yet. Times are milliseconds since 1970."""

import json
import math
from dataclasses import dataclass
from decimal import Decimal
from functools import cached_property
from typing import Any, NamedTuple

from wit_world.imports import workflow as wit

from ..._text import decode

_MAX_SIGNALS = 20_000
_MAX_SIGNAL_BYTES = 256 << 20


class Arrival(NamedTuple):
    """The cause of an operation's end."""

    time: int
    #: A message's place in its session. A timer or a try counts as later than any message of the same time.
    order: float = math.inf
    #: None for a step's try.
    outcome: Any = None


@dataclass
class FailedOutcome(wit.Outcome_Failed):
    value: wit.Problem
    #: The result of `error-data`.
    data: str | None = None


@dataclass
class SignalOutcome(wit.Outcome_Received):
    """All workflows that keep a signal share this object."""

    value: wit.Signal
    #: A workflow that has started has got it, or it has become a dead letter.
    is_accounted_for: bool = False

    @cached_property
    def payload(self) -> object:
        try:
            return read_json(decode(self.value.message.body))
        except ValueError:
            # No key matches a payload that is not JSON.
            return None

    def fits(self, event_types: list[str], key: object) -> bool:
        return self.value.message.event_type in event_types and (key is None or _contains(self.payload, key))


def read_json(text: str) -> object:
    return json.loads(text, parse_float=Decimal, parse_int=Decimal)


def has_room(signals: list[Arrival], message: Any) -> bool:
    kept = (signal.outcome.value.message for signal in signals)
    sizes = [len(other.body) for other in kept if other.event_type == message.event_type]
    return len(sizes) < _MAX_SIGNALS and sum(sizes) + len(message.body) <= _MAX_SIGNAL_BYTES


def _contains(value: Any, key: Any) -> bool:
    # In Python, True equals 1.
    if type(value) is not type(key):
        return False
    if isinstance(key, dict):
        return all(name in value and _contains(value[name], member) for name, member in key.items())
    if isinstance(key, list):
        return len(value) == len(key) and all(map(_contains, value, key))
    return value == key
