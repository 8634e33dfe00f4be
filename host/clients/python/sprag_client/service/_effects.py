"""What a handler adds to its result, kept as JSON text so that a marker stores it with every digit."""

import base64
import json
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, Self, TypedDict

from ._arguments import check_name, check_optional, check_text
from ._results import Result
from ._text import join_object, split_array, split_object, to_json

_SHOWN_BYTES = 200


class Content(TypedDict, total=False):
    """The keyword arguments that every outgoing message takes."""

    json: Any
    """The payload as a JSON value, which can contain dataclasses and Pydantic models."""
    body: str | bytes | None
    """The payload as text or bytes."""
    content_type: str | None
    correlation_id: str | None
    properties: Mapping[str, str | int | float | bool | None] | None


def write_message(type: str, content: Content, members: Mapping[str, object]) -> str:
    if unknown := content.keys() - Content.__optional_keys__:
        raise TypeError(f"unexpected keyword argument {min(unknown)!r}")
    message = {name: value for name, value in members.items() if value is not None}
    message["type"] = check_name("type", type)
    message |= check_optional(content_type=content.get("content_type"), correlation_id=content.get("correlation_id"))
    if properties := content.get("properties"):
        message["properties"] = {
            check_text("a property's name", k): _check_property(k, v) for k, v in properties.items()
        }
    return to_json(message | _write_payload(content))


def _check_property(name: str, value: object) -> object:
    if not isinstance(value, str | int | float | None):
        raise TypeError(f"property {name!r} must be a str, a number, a bool or None; got {type(value).__name__}")
    return check_text(f"property {name!r}", value) if isinstance(value, str) else value


def _write_payload(content: Content) -> dict[str, object]:
    body = content.get("body")
    if body is None:
        return {"data": content["json"]} if "json" in content else {}
    if "json" in content:
        raise TypeError("pass either json or body, not both")
    if isinstance(body, str):
        return {"text": check_text("body", body)}
    if isinstance(body, bytes | bytearray | memoryview):
        return {"data_base64": base64.b64encode(body).decode()}
    raise TypeError(f"body must be str or bytes; pass a {type(body).__name__} as json")


class Outgoing:
    """Reads a reply, a published message or a timer back from its JSON text."""

    def __init__(self, text: str) -> None:
        self._members = split_object(text)
        self.entity = self.read("entity")
        self.is_timer = "name" in self._members
        body = self.read("text") or self._members.get("data", "")
        self._body = base64.b64decode(self.read("data_base64") or "") or body.encode()
        self.body_bytes = len(self._body)
        self.size = self.body_bytes + len(self._members.get("properties", "").encode())

    def __str__(self) -> str:
        if "cancel" in self._members:
            return f"the cancellation of the timer {self.read('name')}"
        if self.is_timer:
            return f"the timer {self.read('name')} of type {self.read('type')}"
        type = self.read("type")
        return f"the reply {type}" if self.entity is None else f"the message {type} to {self.entity}"

    def describe(self) -> str:
        """Includes the beginning of the body."""
        body = self._body[:_SHOWN_BYTES].decode(errors="replace") + ("..." if self.body_bytes > _SHOWN_BYTES else "")
        return f"{self}: {body}" if body else str(self)

    def read(self, name: str) -> Any:
        """Returns None for an absent member."""
        return json.loads(self._members[name]) if name in self._members else None


@dataclass
class Effects:
    reply: str | None = None
    handoff: str | None = None
    publish: list[str] = field(default_factory=list)
    timers: list[str] = field(default_factory=list)

    @classmethod
    def from_outcome(cls, members: Mapping[str, str]) -> Self:
        publish, timers = (split_array(members.get(name, "[]")) for name in ("publish", "timers"))
        return cls(members.get("reply"), members.get("handoff"), publish, timers)

    def check_compatible(self, other: "Effects") -> None:
        if self.reply and other.reply:
            raise RuntimeError("the handler has already replied; a message takes one reply")
        if self.handoff and other.handoff:
            raise RuntimeError("the handler has already handed the message off")

    def extend(self, other: "Effects") -> None:
        self.check_compatible(other)
        self.reply = self.reply or other.reply
        self.handoff = self.handoff or other.handoff
        self.publish += other.publish
        self.timers += other.timers

    def list_messages(self) -> list[Outgoing]:
        return [Outgoing(text) for text in (self.reply, *self.publish, *self.timers) if text]

    def to_outcome(self, digest: str) -> str:
        """The digest comes first, because the statement `erase` finds it by its position."""
        handoff = {"handoff": self.handoff} if self.handoff else {}
        return join_object({"digest": f'"{digest}"'} | self._messages() | handoff)

    def to_result(self) -> Result:
        result = {"result": '"handoff"', **split_object(self.handoff)} if self.handoff else {"result": '"done"'}
        return Result(result | self._messages(), bool(self.reply) + len(self.publish) + len(self.timers))

    def _messages(self) -> dict[str, str]:
        members = {"reply": self.reply} if self.reply else {}
        for name, elements in (("publish", self.publish), ("timers", self.timers)):
            if elements:
                members[name] = f"[{','.join(elements)}]"
        return members
