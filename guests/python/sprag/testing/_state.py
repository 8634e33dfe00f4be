"""The fake of the `state` interface."""

from componentize_py_types import Err
from wit_world.imports.state import Entry, StateError_Invalid

from ._run import MAX_MILLIS, current_for


def _check_key(key: str) -> None:
    if not 1 <= len(key.encode()) <= 1024:
        raise Err(StateError_Invalid("a key must have 1 to 1024 bytes"))
    if key.startswith("$sprag/timer/"):
        raise Err(StateError_Invalid("keys under $sprag/timer/ are reserved"))
    if key.startswith("$sprag/call/"):
        raise Err(StateError_Invalid("keys under $sprag/call/ are reserved"))


def get(key: str) -> bytes | None:
    _check_key(key)
    run = current_for("use state")
    return run.writes.get(key, run.host.state.get(key))


def set(key: str, value: bytes | None) -> None:
    _check_key(key)
    if value and len(value) > 1 << 20:
        raise Err(StateError_Invalid("a value must not exceed 1 MiB"))
    run = current_for("use state")
    if key not in run.writes:
        run.output_bytes += len(key.encode()) + 64
    run.output_bytes += len(value or b"") - len(run.writes.get(key) or b"")
    if run.output_bytes > run.host.limits.outgoing_bytes:
        run.exceeded_limit = "published messages and state writes exceed limits.outgoing_bytes"
        raise RuntimeError(run.exceeded_limit)
    run.writes[key] = value
    run.expiries.pop(key, None)


def set_with_ttl(key: str, value: bytes, ttl: int) -> None:
    if not 1 <= ttl <= MAX_MILLIS:
        raise Err(StateError_Invalid("a time to live must be between 1 ms and 3650 days"))
    set(key, value)
    run = current_for("use state")
    run.expiries[key] = run.message.enqueued_at + ttl


def delete(key: str) -> None:
    set(key, None)


def compare_and_set(key: str, expected: bytes | None, value: bytes | None) -> bool:
    if matches := get(key) == expected:
        set(key, value)
    return matches


def scan(prefix: str, after: str | None, limit: int) -> list[Entry]:
    if not 1 <= limit <= 1000:
        raise Err(StateError_Invalid("the limit of a scan must be 1 to 1000"))
    if any(len(bound.encode()) > 1024 for bound in (prefix, after or "")):
        raise Err(StateError_Invalid("a key must not exceed 1024 bytes"))
    run = current_for("use state")
    entries = (Entry(key, value) for key, value in sorted({**run.host.state, **run.writes}.items()))
    return [it for it in entries if it.value is not None and it.key.startswith(prefix) and it.key > (after or "")][
        :limit
    ]
