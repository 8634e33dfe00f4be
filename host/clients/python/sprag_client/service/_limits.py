"""What the host accepts in a result. `once` checks a job's messages against it before the commit."""

from dataclasses import dataclass, replace
from typing import Any, Self

from ._effects import Effects, Outgoing

_SHRINK = "Make it smaller, for example by storing the data and sending its key"


@dataclass(frozen=True)
class Destinations:
    """Where the jobs of one endpoint can send messages. Sizes are in bytes."""

    entities: dict[str, int]
    unchecked: tuple[str, ...]
    """The prefixes of the entities on remote brokers."""
    max_message_bytes: int
    max_total_bytes: int
    timer_bytes: int | None

    @classmethod
    def from_json(cls, value: Any) -> Self:
        try:
            sizes = value["max_message_bytes"], value["max_total_bytes"], value.get("timer_bytes")
            return cls(dict(value["entities"]), tuple(value["unchecked"]), *sizes)
        except (KeyError, TypeError) as error:
            raise ValueError("the host has sent a frame without valid `destinations`") from error

    def find_problem(self, messages: list[Outgoing]) -> str | None:
        total = 0
        for message in messages:
            if problem := self._check_entity(message) or self._check_size(message):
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

    def find_problem(self, run: str, endpoint: str, effects: Effects) -> str | None:
        """Returns the reason for which the host would refuse these effects, with its remedy."""
        destinations = self.destinations.get(endpoint)
        if destinations and (problem := destinations.find_problem(effects.list_messages())):
            return problem
        # The frame of a repeat is a little longer, and must fit too.
        result = replace(effects.to_result(), is_repeat=True)
        excess = result.find_excess(len(result.encode(run)), self.max_result_bytes, self.max_messages)
        return excess and f"{excess}. Send fewer or smaller messages, or raise the limit"
