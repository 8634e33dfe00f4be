"""The contents of frames: CloudEvents, the steps of a `Script`, and results."""

import hashlib
import json
import secrets
import time
import uuid
from typing import Any

from fixture import Gate
from resources import SCRATCH

Step = dict[str, Any]
AWAIT_CANCEL = {"op": "await_cancel"}
EXIT = {"op": "exit"}


def now_ms() -> int:
    return time.time_ns() // 1_000_000


def new_name() -> str:
    return uuid.uuid4().hex


def new_key() -> str:
    return secrets.token_hex(32)


def compute_scope(endpoint: str = "billing") -> str:
    return hashlib.sha256(endpoint.encode()).hexdigest()[:16]


def compute_digest(key: str, endpoint: str = "billing") -> str:
    """Unlike a real host's digest, it follows the key, so that a test can repeat a message with another script."""
    return compute_scope(endpoint) + hashlib.sha256(key.encode()).hexdigest()[16:]


def encode_event(event_type: str, data: str | None = None, **attributes: Any) -> bytes:
    """`data` is the exact text of that member. An attribute that is None is left out."""
    event = {
        "specversion": "1.0",
        "id": new_name(),
        "source": "/endpoints/billing",
        "type": event_type,
        "time": "2027-01-04T09:30:00.125Z",
        "spragendpoint": "billing",
        "spragsession": new_name(),
        "spragattempt": 1,
        "spragdelivery": 1,
        "spragkey": new_key(),
        "spragdispatched": str(now_ms()),
        "datacontenttype": None if data is None else "application/json",
    } | attributes
    event.setdefault("spragdigest", compute_digest(event["spragkey"], event["spragendpoint"]))
    text = json.dumps({name: value for name, value in event.items() if value is not None}, ensure_ascii=False)
    return (text if data is None else f'{text[:-1]},"data":{data}}}').encode()


def encode_script(*steps: Step, **attributes: Any) -> bytes:
    return encode_event("Script", json.dumps({"steps": steps}), **attributes)


def encode_erasure(*sessions: str, endpoint: str = "billing") -> bytes:
    data = json.dumps({"sessions": sessions, "scope": compute_scope(endpoint)})
    return encode_event("sprag.forget", data, spragendpoint=endpoint, spragsession=None)


def once(*steps: Step, join: bool = False) -> Step:
    return {"op": "once", "steps": steps} | ({"join": True} if join else {})


def catch(*steps: Step) -> Step:
    return {"op": "catch", "steps": steps}


def sql(statement: str) -> Step:
    return {"op": "sql", "statement": statement}


def throw(error: str, text: str = "the card was refused", **members: Any) -> Step:
    return {"op": "throw", "as": error, "text": text} | members


def publish(event_type: str, entity: str = "out", **members: Any) -> Step:
    return {"op": "publish", "entity": entity, "type": event_type} | members


def reply(event_type: str, **members: Any) -> Step:
    return {"op": "reply", "type": event_type} | members


def set_timer(name: str, event_type: str = "Remind", **members: Any) -> Step:
    return {"op": "set_timer", "name": name, "delay_ms": 1000, "type": event_type} | members


def cancel_timer(name: str) -> Step:
    return {"op": "cancel_timer", "name": name}


def wait_at(gate: Gate) -> Step:
    return {"op": "get", "url": gate.headers["gate"]}


class RunCounter:
    """Counts how often a service performs `step`. A rollback does not undo the count."""

    def __init__(self) -> None:
        self.gate = Gate()
        self.gate.open()
        self.step = wait_at(self.gate)

    @property
    def count(self) -> int:
        return int(self.gate.arrivals.qsize())


class Blocker:
    """`step` blocks its thread or event loop until `release` is called."""

    def __init__(self) -> None:
        self.path = SCRATCH / new_name()
        self.step = {"op": "block", "path": str(self.path)}

    def release(self) -> None:
        self.path.touch()

    def engage(self) -> None:
        self.path.unlink()


EFFECTS = ["reply", "publish", "timers"]
RESULT_MEMBERS = {
    "done": EFFECTS,
    "handoff": [*EFFECTS, "reason", "external_id", "expected_by"],
    "discard": ["reason"],
    "failed": ["kind", "text", "stack", "retry_after_ms"],
    "transient": ["text", "stack", "retry_after_ms"],
    "dead-letter": ["reason", "text", "stack"],
    "wait": ["text"],
}


def read_result(frame: dict[str, Any]) -> dict[str, Any]:
    """Checks a `result` frame. Returns its result with `cause` and `repeat`, and without null or empty members."""
    result = frame["result"]
    assert frame.keys() <= {"frame", "run", "result", "cause", "repeat"}, frame
    assert result.keys() <= {"result", *RESULT_MEMBERS[result["result"]]}, frame
    members = result | {"cause": frame.get("cause"), "repeat": frame.get("repeat") or None}
    return {name: value for name, value in members.items() if value not in (None, [])}
