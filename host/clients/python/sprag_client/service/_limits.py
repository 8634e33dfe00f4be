"""What the host accepts in a result. `once` checks a job's messages against it before the commit."""

import re
from dataclasses import dataclass, replace
from typing import Any, Self

from ._effects import Effects, Outgoing
from ._event import Event

_SHRINK = "Make it smaller, for example by storing the data and sending its key"
#: In UTF-16 code units.
_MAX_LENGTHS = {"id": 512, "session": 128, "correlation_id": 128, "content_type": 128, "name": 128}
_MAX_PROPERTY_NAME_BYTES = 256
_CONTROL = re.compile("[\x00-\x1f\x7f-\x9f]")


@dataclass(frozen=True)
class Destinations:
    """Where the jobs of one endpoint can send messages. Sizes are in bytes."""

    entities: dict[str, int]
    unchecked: tuple[str, ...]
    """The prefixes of the entities on remote brokers."""
    max_message_bytes: int
    max_total_bytes: int
    timer_bytes: int | None
    needs_session: frozenset[str]
    needs_namespace: bool
    reserved_properties: frozenset[str]

    @classmethod
    def from_json(cls, value: Any) -> Self:
        try:
            sizes = value["max_message_bytes"], value["max_total_bytes"], value.get("timer_bytes")
            return cls(
                dict(value["entities"]),
                tuple(value["unchecked"]),
                *sizes,
                needs_session=frozenset(value.get("needs_session", ())),
                needs_namespace=value.get("needs_namespace", False),
                reserved_properties=frozenset(value.get("reserved_properties", ())),
            )
        except (KeyError, TypeError) as error:
            raise ValueError("the host has sent a frame without valid `destinations`") from error

    def find_problem(self, messages: list[Outgoing], event: Event) -> str | None:
        total = 0
        for message in messages:
            if problem := self._check_entity(message) or self._check_size(message):
                return problem
            if problem := self._check_names(message, event) or self._check_route(message, event):
                return problem
            total += message.body_bytes
        if total > self.max_total_bytes:
            return (
                f"the messages have {total} bytes together, and the host accepts {self.max_total_bytes} "
                "(limits.outgoing_bytes). Send fewer or smaller messages, or raise the limit"
            )
        return None

    def _check_entity(self, message: Outgoing) -> str | None:
        if message.entity is None or message.entity in self.entities or message.entity.startswith(self.unchecked):
            return None
        return f"{message} has no destination. Correct the entity's name, or create that queue or topic"

    def _check_names(self, message: Outgoing, event: Event) -> str | None:
        for name, limit in _MAX_LENGTHS.items():
            text = message.read(name)
            if text is None:
                continue
            if not text.strip() or len(text.encode("utf-16-le")) > 2 * limit or _CONTROL.search(text):
                return f"a message's {name} must have 1 to {limit} characters, and no control characters"
        for name in message.read("properties") or ():
            if not 0 < len(name.encode()) <= _MAX_PROPERTY_NAME_BYTES or _CONTROL.search(name):
                return f"a property's name must have 1 to {_MAX_PROPERTY_NAME_BYTES} bytes, and no control characters"
            if name in self.reserved_properties and name not in event.properties:
                return f"the property {name} is reserved for the host. Rename it"
        return None

    def _check_route(self, message: Outgoing, event: Event) -> str | None:
        needs_session = message.entity in self.needs_session or (message.is_timer and not message.read("cancel"))
        if needs_session and not (message.read("session") or event.session):
            return f"{message} needs a session, but the handled message has none. Send or publish it with one"
        if self.needs_namespace and message.entity is not None and not re.search("[.:]", message.read("type")):
            return f"the type of {message} has no namespace, so MassTransit would skip it. Use the full .NET name"
        return None

    def _check_size(self, message: Outgoing) -> str | None:
        own_limit = self.timer_bytes if message.is_timer else self.entities.get(message.entity or "")
        limit = self.max_message_bytes if own_limit is None else min(own_limit, self.max_message_bytes)
        if message.size <= limit:
            return None
        return f"{message} has {message.size} bytes, and the limit is {limit}. {_SHRINK}"


@dataclass(frozen=True)
class Limits:
    max_result_bytes: int
    max_messages: int
    destinations: dict[str, Destinations]
    """By endpoint."""

    def find_problem(self, run: str, event: Event, effects: Effects) -> str | None:
        """Returns the reason for which the host would refuse these effects, with its remedy."""
        destinations = self.destinations.get(event.endpoint)
        if destinations and (problem := destinations.find_problem(effects.list_messages(), event)):
            return problem
        # The frame of a repeat is a little longer, and must fit too.
        result = replace(effects.to_result(), is_repeat=True)
        excess = result.find_excess(len(result.encode(run)), self.max_result_bytes, self.max_messages)
        return excess and f"{excess}. Send fewer or smaller messages, or raise the limit"
