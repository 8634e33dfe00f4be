"""Information about the current run.

`attempt()` is the event's attempt number, counted from 1. It rises with each retry or resubmission of a failed event.
It does not rise when the message is redelivered after a transient result or a crash, or rerun after a conflict.
`delivery_count()` is how often the message has been delivered, counted from 1. A transient result raises it, and a
retry or resubmission starts it again. In a workflow's step, both are the number of the try.

`endpoint()` and `handler()` are the configured names. `remaining()` is the milliseconds left before the run fails as
`timeout`, and `trace()` is the message's W3C trace context, if it has one.
"""

from dataclasses import dataclass
from typing import Any

from wit_world.imports import envelope
from wit_world.imports.context import TraceContext, attempt, delivery_count, endpoint, handler, remaining, trace

from . import Property, _plain_value

__all__ = [
    "Metadata",
    "TraceContext",
    "attempt",
    "delivery_count",
    "endpoint",
    "handler",
    "metadata",
    "remaining",
    "trace",
]


@dataclass
class Metadata:
    """The message's less common fields."""

    format: str
    event_types: list[str]
    deduplication_id: str | None
    payload_content_type: str | None
    attributes: dict[str, Any]
    system_properties: dict[str, Any]
    annotations: dict[str, Any]
    footer: dict[str, Any]


def metadata() -> Metadata:
    """The format, envelope attributes, system properties and annotations of the message being handled."""
    raw = envelope.get_metadata()
    sections = map(_to_dict, (raw.attributes, raw.system_properties, raw.annotations, raw.footer))
    return Metadata(raw.format, raw.event_types, raw.deduplication_id, raw.payload_content_type, *sections)


def _to_dict(properties: list[Property]) -> dict[str, Any]:
    return {item.name: _plain_value(item.value) for item in properties}
