"""The fakes of the `config`, `context`, `envelope` and `log` interfaces."""

import json
import sys

from wit_world.imports import context, envelope, log

from .. import Message, _properties
from ._run import active, current
from ._values import LogLine


def all() -> list[tuple[str, str]]:
    encode = json.JSONEncoder(separators=(",", ":"), ensure_ascii=False).encode
    return sorted((key, it if isinstance(it, str) else encode(it)) for key, it in current().host.config.items())


def get(key: str) -> str | None:
    return dict(all()).get(key)


def endpoint() -> str:
    return current().host.endpoint


def handler() -> str:
    return "test"


def attempt() -> int:
    return current().attempt


def delivery_count() -> int:
    return current().delivery_count


def remaining() -> int:
    return 5000


def trace() -> context.TraceContext | None:
    parent, state = map(Message(current().message).property, ("traceparent", "tracestate"))
    return context.TraceContext(parent, state) if parent else None


def refuse(name: str, text: str) -> None:
    if run := active.get():
        run.refuse("refused", name, text)


def payload() -> None:
    """A test passes the payload as the body."""


def get_metadata() -> envelope.Metadata:
    run = current()
    fields = {
        "format": "plain",
        "event_types": [run.message.event_type],
        "deduplication_id": run.message.message_id,
        "payload_content_type": run.message.content_type,
        **run.metadata,
    }
    for section in ("attributes", "system_properties", "annotations", "footer"):
        fields[section] = _properties(fields.get(section, {}))
    return envelope.Metadata(**fields)


def write(level: log.Level, text: str) -> None:
    run = active.get()
    if run and run.is_muted:
        return
    # pytest shows this output when a test fails.
    print(level.name, text, file=sys.stderr)
    if run:
        run.logs.append(LogLine(level.name.lower(), text))
