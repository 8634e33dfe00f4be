"""Message handlers for Sprag, in Python. `sprag new --lang python` writes a copy of this directory into the new project.

    from sprag import WitWorld, failed, on, publish

    @on("ShipmentRequested")
    def ship(message):
        shipment = message.json()
        if not shipment["address"]:
            raise failed("no-address", f"order {shipment['order']} has no address")
        publish("invoices", "InvoiceRequested", json={"order": shipment["order"]})

The component exports `WitWorld`, so the handler's module must import it.

Published messages, timers, state writes and SQL take effect only if the run succeeds, in one commit with the
record that the message was processed. A failed run has nothing to undo, and the same message may be run again.

Messages, replies, timers, state, typed SQL and `sprag.http` read and write JSON by these rules:

- Integers are exact. A number that a float would change is read as a `JsonNumber`, a float that keeps its digits in
  `text` and is written back with them. `json.dumps`, the libraries that call it, and `Decimal(value)` use the nearest
  float, so write `Decimal(value.text)`. A `JsonNumber` is a decimal as a SQL parameter, and text as a property.
- Dataclasses, enums and sets can be written. `Decimal`, `UUID`, dates and times become strings. To write a decimal as
  a number, use `JsonNumber(Decimal("19.90"))`.
- Keys that are numbers, booleans or None become strings. Keys that then collide, such as `1` and `"1"`, raise
  `ValueError`.
- `nan` and the infinities raise `ValueError`, except in `state.set_json`, from which Python reads them back.

Where a function takes a time, a naive `datetime` is UTC.
"""

import os
import sys
import traceback
from collections.abc import Coroutine, Mapping
from dataclasses import dataclass
from datetime import datetime, timedelta, timezone
from decimal import Decimal
from functools import cached_property
from typing import Any, Callable, Optional, Union
from uuid import UUID

if sys.platform != "wasi":
    # Outside a component the fake host supplies the bindings, so that a shared package's tests can import the SDK.
    sys.path.append(os.path.join(os.path.dirname(__file__), "testing", "bindings"))

import wit_world
from componentize_py_types import Err
from wit_world.imports import envelope, outgoing, types

from . import _arguments as _check
from . import _asyncio, _causes, _logging, _session, _unawaited, log
from . import _refusals as _refusals  # The interpreter's patches look for this module.
from ._db import imports as _db_imports
from ._json import JsonNumber as JsonNumber
from ._net.traffic import Traffic as _Traffic
from ._net.traffic import announce_effect as _announce_effect

#: The contract that this SDK needs. `sprag build` looks for it here.
CONTRACT = "sprag:handler@0.1.7"

PropertyValue = types.PropertyValue
Property = types.Property

_functions: dict[str, Callable[["Message"], Optional["Success"]]] = {}
# `sprag.workflow` adds its definitions here.
_workflows: dict[str, Any] = {}

_db_imports.install()


def on(*event_types: str):
    """Registers a function for these event types; `*` matches types that no other handler claims."""
    names = [_check.to_text("an event type in @on(...)", name) for name in event_types]

    def register(function):
        for event_type in names:
            for definition in _workflows.values():
                if event_type == definition.event_type or event_type in definition.receives:
                    raise ValueError(f"workflow {definition.event_type} uses {event_type}, so @on cannot register it")
            _functions[event_type] = function
        return function

    return register


class WitWorld(wit_world.WitWorld):
    """The component's exports."""

    def __init__(self) -> None:
        # Runs at the end of the build. Until then there is no host to log to.
        _logging.install()
        _asyncio.install()
        if clients := sys.modules.get("sprag._net.warm_up"):
            clients.check_clients()
        if orms := sys.modules.get("sprag._db.warm_up"):
            orms.check()

    def _warm_up(self) -> list[str]:
        """`sprag build` calls this with a fake host, so that messages start with specialised bytecode.

        Returns warnings for the author."""
        body = b'{"a": [1, "b"]}'
        for _ in range(20):
            raw = types.Message("", "", "", "", None, None, None, None, 1, [], body, types.BodyKind_Data())
            message = Message(raw)
            publish("a", "b", json=message.property("c") or message.json())
            log.info(message.text())
            if state := globals().get("state"):
                state.set_json("a", state.get_json("a"))
            with _Traffic(), _session.Scope(raw.session_id):
                _success(None)
        if clients := sys.modules.get("sprag._net.warm_up"):
            clients.warm_up_clients()
        orms = sys.modules.get("sprag._db.warm_up")
        return orms.specialize() if orms else []

    def describe(self) -> types.HandlerInfo:
        """Returns the event types that `on` and `workflow` registered, and declares the workflows. The host calls it."""
        event_types = list(_functions)
        for definition in _workflows.values():
            definition.declare()
            event_types += [definition.event_type, *definition.receives]
        return types.HandlerInfo(list(dict.fromkeys(event_types)))

    def handle(self, message: types.Message) -> types.Success:
        """Runs the function registered for the message's event type. The host calls it."""
        try:
            if _workflows and (definition := _find_workflow(message.event_type)):
                with _Traffic(is_workflow=True), _session.Scope(message.session_id):
                    return definition.run(message)
            function = _functions.get(message.event_type) or _functions.get("*")
            if function is None:
                raise failed("no-handler", f"this handler does not claim {message.event_type}")
            with _Traffic(), _session.Scope(message.session_id):
                result = function(Message(message, envelope.payload()))
                return _success(_unawaited.run(result) if isinstance(result, Coroutine) else result)
        except Failure as failure:
            raise Err(failure.failure) from failure
        except BaseException as error:
            log.error(traceback.format_exc())
            raise Err(failed("exception", _causes.describe(error)).failure) from error


def _find_workflow(event_type: str) -> Any:
    """The workflow that this type starts, if any. The host keeps a signal for `receive`, unless it has no sessions."""
    if event_type in _workflows:
        return _workflows[event_type]
    for definition in _workflows.values():
        if event_type in definition.receives:
            text = f"{event_type} is a signal of workflow {definition.event_type}, and needs an endpoint with sessions"
            raise failed("no-handler", text)
    return None


class Message:
    """A message, as the handler sees it. Absent fields are None."""

    def __init__(self, raw: types.Message, payload: Optional[bytes] = None):
        self._payload = payload
        self.message_id = raw.message_id
        self.event_id = raw.event_id
        """Stays the same through retries and resubmissions."""
        self.event_type = raw.event_type
        """The type that the handler claimed; for `*`, the producer's."""
        self.session_id = raw.session_id
        self.correlation_id = raw.correlation_id
        self.content_type = raw.content_type
        self.subject = raw.subject
        self.reply_to = raw.reply_to
        self.enqueued_at = _time(raw.enqueued_at)
        self.properties = raw.properties
        """Each with its AMQP type. `property(name)` is simpler."""
        self.body = raw.body
        """The raw body, including any envelope."""
        self.body_kind = raw.body_kind

    def payload(self) -> bytes:
        """The business payload, without its envelope."""
        return self.body if self._payload is None else self._payload

    def text(self) -> str:
        """The payload as text."""
        return self.payload().decode().removeprefix("\ufeff")

    def json(self, **options: Any) -> Any:
        """The payload, read by `json.loads` with these options. Invalid JSON fails as `bad-body`.

        It may be UTF-8 or UTF-16, with or without a byte order mark. `parse_float=Decimal` reads amounts as
        decimals."""
        try:
            return _check.from_json(self.payload(), **options)
        except ValueError as error:
            raise dead_letter("bad-body", f"{self.event_type}: {error}") from error

    def property(self, name: str, default: Any = None) -> Any:
        """The application property of this name, as the nearest Python value.

        .NET's `DateTimeOffset` arrives as a `datetime`; decimals, `Uri` and `TimeSpan` arrive as text. Sprag
        overwrites `RetryCount` on retries, and hides it there."""
        for property in self.properties:
            if property.name == name:
                return _plain_value(property.value)
        return default


# Successful results: return nothing (done), or one of these.


@dataclass
class Success:
    """The result of `discard` or `handoff`."""

    success: types.Success


def discard(reason: str) -> Success:
    """Skips the message with a reason. Its outcome is `skipped`, and the run's effects are dropped."""
    return Success(types.Success_Discard(_check.to_display(reason)))


def handoff(
    reason: str, external_id: Optional[str] = None, expected_by: Union[datetime, timedelta, int, None] = None
) -> Success:
    """An external system continues the work and settles it later; the session waits until then.

    `expected_by`, a time, a delay or milliseconds since 1970, is when it fails as `handoff-expired`."""
    external_id = _check.to_optional_text("external_id", external_id)
    deadline = _check.to_time("expected_by", expected_by)
    return Success(types.Success_Handoff(types.Handoff(_check.to_display(reason), external_id, deadline)))


def _success(value: Optional[Success]) -> types.Success:
    if value is None:
        return types.Success_Done()
    if isinstance(value, Success):
        return value.success
    if isinstance(value, Exception):
        raise value
    raise _check.wrong_type("a handler's return value", "None, discard(...) or handoff(...)", value)


# Failures: raise one of these. Any other exception is a failure of the kind `exception`.


class Failure(Exception):
    """The exception that a handler raises to fail."""

    details: Any = None
    """Data for the workflow that catches this failure of a step or a called workflow. Other public attributes are
    passed on too, as JSON of at most 16 KiB in total."""

    def __init__(self, failure: types.Failure, text: str):
        super().__init__(text)
        self.failure = failure

    @cached_property
    def kind(self) -> Optional[str]:
        """The kind of `failed(...)`, or of a workflow's failed operation. None for other failures."""
        return getattr(self.failure.value, "kind", None)


def transient(text: str, retry_after: Union[timedelta, int, None] = None) -> Failure:
    """A temporary failure, such as an outage: the message is redelivered after `retry_after` (ms), up to a day."""
    delay = _check.to_duration("retry_after", retry_after)
    return Failure(types.Failure_Transient(types.Transient(_check.to_display(text), delay)), text)


def failed(kind: str, text: str, retry_after: Union[timedelta, int, None] = None) -> Failure:
    """Fails the event and blocks its session. `kind` is a short, stable name that retry rules can match."""
    kind, delay = _check.to_text("kind", kind), _check.to_duration("retry_after", retry_after)
    return Failure(types.Failure_Failed(types.Failed(kind, _check.to_display(text), delay)), text)


def dead_letter(reason: str, text: str) -> Failure:
    """Moves the message to the dead-letter queue without a retry."""
    reason = _check.to_text("reason", reason)
    return Failure(types.Failure_DeadLetter(types.DeadLetter(reason, _check.to_display(text))), text)


# Outgoing messages.


class PublishFailed(Failure):
    """The host rejected a message: `error` is `not-allowed`, `invalid` or `too-much`."""

    _names = {
        outgoing.PublishError_NotAllowed: "not-allowed",
        outgoing.PublishError_Invalid: "invalid",
        outgoing.PublishError_TooMuch: "too-much",
    }

    def __init__(self, answer: outgoing.PublishError):
        self.error = self._names[type(answer)]
        super().__init__(failed(f"publish-{self.error}", answer.value).failure, answer.value)


def publish(
    entity: str,
    event_type: str,
    *,
    json: Any = None,
    body: Union[str, bytes, None] = None,
    at: Union[datetime, timedelta, int, None] = None,
    message_id: Optional[str] = None,
    session_id: Optional[str] = None,
    correlation_id: Optional[str] = None,
    content_type: Optional[str] = None,
    properties: Union[dict[str, Any], list[types.Property], None] = None,
    reply_to: Optional[str] = None,
    reply_to_session_id: Optional[str] = None,
) -> str:
    """Publishes the message when the run commits. Returns its id.

    The body is `json`, any value, or `body`, a string or bytes. With `at`, a time, a delay or milliseconds since 1970, it becomes visible then.
    `properties` is a dict, or a list of `Property` where the AMQP type matters.
    For MassTransit and NServiceBus, base types can follow `event_type` after semicolons: `Shop.Paid;Shop.IOrderEvent`.

    `reply_to` is the queue or topic for the receiver's reply. Its session, `reply_to_session_id`, defaults to that of
    the message being handled."""
    message = outgoing.OutgoingMessage(
        entity=_check.to_text("entity", entity),
        message_id=_check.to_optional_text("message_id", message_id),
        session_id=_check.to_optional_text("session_id", session_id),
        **_content(event_type, json, body, correlation_id, content_type, properties),
    )
    if reply_to is not None:
        reply_session = _check.to_optional_text("reply_to_session_id", reply_to_session_id)
        address = outgoing.ReplyAddress(_check.to_text("reply_to", reply_to), reply_session)
        return _call_outgoing(outgoing.publish_request, message, address, _check.to_time("at", at))
    if reply_to_session_id is not None:
        raise TypeError("reply_to_session_id needs reply_to")
    if at is None:
        return _call_outgoing(outgoing.publish, message)
    return _call_outgoing(outgoing.schedule, message, _check.to_time("at", at))


def reply(
    event_type: str,
    *,
    json: Any = None,
    body: str | bytes | None = None,
    correlation_id: str | None = None,
    content_type: str | None = None,
    properties: dict[str, Any] | list[types.Property] | None = None,
) -> str:
    """Publishes to the handled message's reply-to address and reply-to session, and returns the reply's id.

    The correlation id defaults to the request's, or to the request's message id if it has none.

    It also answers requests of MassTransit and Wolverine, whose queues must match the endpoint's `reply_queues`."""
    content = outgoing.Content(**_content(event_type, json, body, correlation_id, content_type, properties))
    return _call_outgoing(outgoing.reply, content)


def set_timer(
    name: str,
    delay: timedelta,
    event_type: str,
    *,
    json: Any = None,
    body: str | bytes | None = None,
    correlation_id: str | None = None,
    content_type: str | None = None,
    properties: dict[str, Any] | list[types.Property] | None = None,
) -> None:
    """Delivers a message to this endpoint and session after a delay. Replaces the session's timer of the same name."""
    content = outgoing.Content(**_content(event_type, json, body, correlation_id, content_type, properties))
    _call_outgoing(outgoing.set_timer, _check.to_text("name", name), _check.to_millis("delay", delay), content)


def cancel_timer(name: str) -> None:
    """Cancels the session's timer of this name, if there is one."""
    _call_outgoing(outgoing.cancel_timer, _check.to_text("name", name))


def _content(
    event_type: str, json: Any, body: object, correlation_id: object, content_type: object, properties: object
) -> dict[str, Any]:
    content_type = content_type or (None if json is None else "application/json")
    return {
        "event_type": _check.to_text("event_type", event_type),
        "correlation_id": _check.to_optional_text("correlation_id", correlation_id),
        "content_type": _check.to_optional_text("content_type", content_type),
        "properties": _properties(properties or {}),
        "body": _check.to_body(json, body) or b"",
    }


def _call_outgoing(function: Callable[..., Any], *arguments: object) -> Any:
    _announce_effect()
    try:
        return function(*arguments)
    except Err as error:
        raise PublishFailed(error.value) from error


def _properties(properties: object) -> list[types.Property]:
    if isinstance(properties, (list, tuple)) and all(isinstance(item, Property) for item in properties):
        properties = {item.name: item.value for item in properties}
    if not isinstance(properties, Mapping):
        raise _check.wrong_type("properties", "a dict or a list of Property", properties)
    return [
        Property(_check.to_text("a name in properties", name), _property_value(f"properties[{name!r}]", value))
        for name, value in properties.items()
    ]


def _property_value(name: str, value: Any) -> types.PropertyValue:
    if isinstance(value, types.PropertyValue):
        return value
    # A bool is an int in Python, so it must come first.
    if value is None:
        return types.PropertyValue_Null()
    if isinstance(value, bool):
        return types.PropertyValue_Boolean(value)
    if isinstance(value, int):
        value = _check.to_integer(name, value, high=2**64 - 1)
        return types.PropertyValue_Integer(value) if value < 2**63 else types.PropertyValue_Unsigned(value)
    if isinstance(value, JsonNumber):
        return types.PropertyValue_Text(value.text)
    if isinstance(value, float):
        return types.PropertyValue_Float(value)
    if isinstance(value, str):
        return types.PropertyValue_Text(_check.to_text(name, value))
    if isinstance(value, Decimal):
        return types.PropertyValue_Text(str(value))
    if isinstance(value, UUID):
        return types.PropertyValue_Uuid(str(value))
    if isinstance(value, bytes):
        return types.PropertyValue_Bytes(value)
    if isinstance(value, datetime):
        return types.PropertyValue_Timestamp(_check.since_epoch(value) // timedelta(milliseconds=1))
    raise _check.wrong_type(name, "None, a bool, a number, a str, bytes, a UUID or a datetime", value)


def _plain_value(value: types.PropertyValue) -> Any:
    if isinstance(value, types.PropertyValue_Null):
        return None
    if isinstance(value, types.PropertyValue_Timestamp):
        try:
            return _time(value.value)
        except OverflowError:
            # Outside the years 1 to 9999, as in an expiry time that means "never".
            return value.value
    return value.value


def _time(millis: int) -> datetime:
    return datetime(1970, 1, 1, tzinfo=timezone.utc) + timedelta(milliseconds=millis)
