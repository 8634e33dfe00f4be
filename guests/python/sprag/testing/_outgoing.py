"""The fake of the `outgoing` interface."""

import re
from copy import copy
from itertools import count

from componentize_py_types import Err
from wit_world.imports import outgoing, types

from .. import _plain_value, _time
from ._run import MAX_MILLIS, Run, current, current_for
from ._values import Published, Timer

# Producers also use these reserved names. The host drops them from a forwarded message instead of rejecting it.
_FORWARDABLE = {"RetryCount", "DeadLetterReason", "DeadLetterErrorDescription"}
_RESERVED = (
    "(Inbox|BlockedBy)MessageId|OriginalSessionId|DeferralSequence"
    "|Sprag(ActionId|Place|Hops|Signal|Signature|Timer|Call|RequestId|Workflow)"
)
_CONTROL_TYPE = (
    "(Retry|Resubmission|Skip|Handoff(Completed|Failed)|(Skip|Mend)Session|ProcessDeferred)Request|HandoffExpired"
)
# The reply-to address of a call or a query.
_CALLER = "$caller"
_CONTROL_CHARACTER = re.compile(r"[\x00-\x1f\x7f-\x9f]")
_UUID = "(?i)[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}"
_EFFECTS = ("published", "timers", "writes", "expiries", "output_bytes")
_mark_ids = count(1)
# A longer chain of messages is a loop, unless a timer in it has this delay in milliseconds.
_MAX_HOPS = 32
_RECURRING_DELAY = 1000
_LOOP = f"the message has passed through {_MAX_HOPS} handlers, which indicates a loop"
_TIMER_LOOP = f"a timer may recur {_MAX_HOPS} times with a delay under 1 s; use a longer delay to recur forever"
_MAX_LENGTHS = {"message_id": 512, "session_id": 128, "correlation_id": 128, "content_type": 128}


def publish(message: outgoing.OutgoingMessage, at: int | None = None) -> str:
    run = current_for("publish")
    if message.entity == _CALLER:
        _check_caller(run, at)
    elif _is_denied(run, message.entity):
        _check_limits(run, message)
        run.denied_destination = f"{message.entity} is not one of the test host's destinations"
        raise Err(outgoing.PublishError_NotAllowed(run.denied_destination))
    _next_hop(run, _LOOP)
    run.published.append(_build(run, message, at))
    return run.published[-1].message_id


schedule = publish


def publish_request(message: outgoing.OutgoingMessage, reply_to: outgoing.ReplyAddress, at: int | None) -> str:
    run = current_for("publish")
    _check_text("a reply-to address", reply_to.entity, 260)
    if reply_to.entity.startswith(_CALLER):
        raise _invalid("a reply-to address cannot be $caller")
    if reply_to.session_id is not None:
        _check_text("a reply-to session id", reply_to.session_id, 128)
    message_id = publish(message, at)
    run.published[-1].reply_to = reply_to.entity
    run.published[-1].reply_to_session_id = reply_to.session_id or run.message.session_id
    return message_id


def reply(content: outgoing.Content) -> str:
    run = current_for("reply")
    entity = re.sub(r"^[^?]*?://[^/?]*|\?.*", "", (run.message.reply_to or "").strip()).strip("/")
    if entity == _CALLER:
        _check_caller(run, None)
    elif not entity or _is_denied(run, entity):
        raise _invalid("cannot reply: the reply-to address is missing or not allowed")
    _next_hop(run, _LOOP)
    published = _build(run, _addressed_to(entity, content), None)
    published.session_id = run.metadata["system_properties"].get("reply-to-session-id") or published.session_id
    published.correlation_id = published.correlation_id or run.message.correlation_id or run.message.message_id
    run.published.append(published)
    return published.message_id


def mark() -> int:
    run = current()
    id = next(_mark_ids)
    run.marks[id] = {name: copy(getattr(run, name)) for name in _EFFECTS}
    return id


def roll_back(id: int) -> None:
    run = current()
    saved = run.marks.get(id)
    if saved is None:
        return
    vars(run).update({name: copy(value) for name, value in saved.items()})
    run.marks.update({later: saved for later in run.marks if later > id})


def release(id: int) -> None:
    current().marks.pop(id, None)


def set_timer(name: str, delay: int, content: outgoing.Content) -> None:
    if delay > MAX_MILLIS or not content.event_type.strip():
        raise _invalid("a timer needs an event type and a delay of at most 3650 days")
    run = current_for("set a timer")
    if not run.message.session_id:
        raise _invalid(
            "a timer needs a session, but this message has no session id; send it with one, or use `schedule`"
        )
    hops = _next_hop(run, _TIMER_LOOP) if delay < _RECURRING_DELAY else 0
    message = _build(run, _addressed_to(run.host.endpoint, content), run.message.enqueued_at + delay)
    cancel_timer(name)
    run.host._timer_hops[message.message_id] = hops
    run.timers = sorted([*run.timers, Timer(name, message)], key=lambda timer: timer.message.at or 0)


def cancel_timer(name: str) -> None:
    _check_text("a timer name", name, 128)
    run = current_for("cancel a timer")
    run.timers = [it for it in run.timers if (it.name, it.message.session_id) != (name, run.message.session_id)]


def _addressed_to(entity: str, content: outgoing.Content) -> outgoing.OutgoingMessage:
    return outgoing.OutgoingMessage(entity=entity, message_id=None, session_id=None, **vars(content))


def _check_caller(run: Run, at: int | None) -> None:
    if run.message.reply_to != _CALLER or at is not None or any(it.entity == _CALLER for it in run.published):
        run.denied_destination = "only a call or a query can reply to $caller, once and without a schedule"
        raise Err(outgoing.PublishError_NotAllowed(run.denied_destination))


def _next_hop(run: Run, refusal: str) -> int:
    """Returns the hop count of a message that the run sends."""
    hops = run.host._timer_hops.get(run.message.message_id or "", 0)
    if hops >= _MAX_HOPS:
        run.denied_destination = refusal
        raise Err(outgoing.PublishError_NotAllowed(refusal))
    return hops + 1


def _is_denied(run: Run, entity: str) -> bool:
    return run.host.destinations is not None and entity not in run.host.destinations


def _build(run: Run, message: outgoing.OutgoingMessage, at: int | None) -> Published:
    """Validates a message, counts it towards the run's limits and fills in the defaults."""
    size = _check_limits(run, message)
    forwarded = _FORWARDABLE & {item.name for item in run.message.properties}
    published = Published(**vars(message), at=None if at is None else _time(at))
    published.properties = {it.name: _check_property(it) for it in message.properties if it.name not in forwarded}
    for field, limit in _MAX_LENGTHS.items():
        if (text := getattr(message, field)) is not None:
            _check_text(field, text, limit)
    published.message_id = message.message_id or f"{run.message.event_id}-{run.messages}"
    published.session_id = message.session_id or run.message.session_id
    if len((run.message.correlation_id or "").encode()) <= 128:
        published.correlation_id = message.correlation_id or run.message.correlation_id
    run.output_bytes += size
    run.messages += 1
    return published


def _check_text(field: str, text: str, limit: int) -> None:
    if not text.strip() or _CONTROL_CHARACTER.search(text) or len(text.encode("utf-16-le")) > 2 * limit:
        raise _invalid(f"{field} must not be blank, contain control characters or exceed {limit} characters")


def _check_limits(run: Run, message: outgoing.OutgoingMessage) -> int:
    """Returns the size that counts towards the run's output."""
    parts = [message.body, message.entity, message.event_type * 2]
    parts += (getattr(message, field) or "" for field in _MAX_LENGTHS)
    parts += (part for item in message.properties for part in (item.name, _plain_value(item.value)))
    encoded = (part.encode() if isinstance(part, str) else part for part in parts)
    size = 64 + sum(len(part) if isinstance(part, bytes) else 8 for part in encoded)
    limits = run.host.limits
    for name, actual, limit in (
        ("body size", len(message.body), limits.body),
        ("number of published messages", run.messages + 1, limits.outgoing),
        ("number of properties", len(message.properties), 1000),
        ("size of published messages and state writes", run.output_bytes + size, limits.outgoing_bytes),
    ):
        if actual > limit:
            run.exceeded_limit = f"the {name} is {actual}; the limit is {limit}"
            raise Err(outgoing.PublishError_TooMuch(run.exceeded_limit))
    return size


def _check_property(item: types.Property) -> object:
    """Returns the property's plain value."""
    name, value = item.name, _plain_value(item.value)
    if not 1 <= len(name.encode()) <= 256 or _CONTROL_CHARACTER.search(name):
        raise _invalid("a property name must have 1 to 256 bytes and no control characters")
    is_control_type = name == "MessageType" and re.fullmatch(_CONTROL_TYPE, str(value))
    if is_control_type or name in _FORWARDABLE or re.fullmatch(_RESERVED, name):
        raise _invalid(f"property {name} is reserved for the host")
    if isinstance(item.value, types.PropertyValue_Uuid) and not re.fullmatch(_UUID, value):
        raise _invalid(f"property {name} is not a valid UUID")
    return value


def _invalid(text: str) -> Err:
    return Err(outgoing.PublishError_Invalid(text))
