"""Key-value pairs that belong to the endpoint and commit with the run. Needs the import in `wit/world.wit` and
`grant = ["state"]` in `sprag.toml`.

A run sees its own writes. If another run changes a key that this run has read, nothing commits and the run is
repeated. Values are bytes; a str is stored as UTF-8. Keys have up to 1,024 bytes and values up to 1 MiB.
"""

from datetime import timedelta
from typing import Any, Optional, Union

from componentize_py_types import Err
from wit_world.imports import state

from . import Failure, _session, failed, transient
from . import _arguments as _check
from ._net.traffic import announce_effect as _announce_effect

_MAX_KEY_BYTES = 1024


class StateFailed(Failure):
    """A state operation failed: `error` is `invalid` or `unavailable`."""

    def __init__(self, answer: state.StateError):
        if isinstance(answer, state.StateError_Invalid):
            self.error = "invalid"
            failure = failed("state-invalid", answer.value)
        else:
            self.error = "unavailable"
            failure = transient("the state store is unavailable")
        super().__init__(failure.failure, str(failure))


class _answered:
    """A class, because a generator-based context manager costs more than the host call itself."""

    def __enter__(self) -> None:
        pass

    def __exit__(self, kind: object, error: Optional[BaseException], trace: object) -> None:
        if isinstance(error, Err):
            raise StateFailed(error.value) from error


def get(key: str) -> Optional[bytes]:
    """The value's bytes, or None if the key is absent."""
    with _answered():
        return state.get(_check.to_text("key", key))


def get_json(key: str, default: Any = None) -> Any:
    """The value read as JSON, or `default` if the key is absent."""
    value = get(key)
    return default if value is None else _check.from_json(value)


def set(key: str, value: Union[str, bytes], *, ttl: timedelta | None = None) -> None:
    """With `ttl`, the key expires that long after the commit. Without it, the key is permanent."""
    key, value = _check.to_text("key", key), _check.to_bytes("value", value, "set_json")
    _announce_effect()
    with _answered():
        if ttl is None:
            state.set(key, value)
        else:
            state.set_with_ttl(key, value, _check.to_millis("ttl", ttl))


def set_json(key: str, value: Any, *, ttl: timedelta | None = None) -> None:
    """Like `set`, with the value written as JSON."""
    set(key, _check.to_json("value", value, allow_nan=True), ttl=ttl)


def delete(key: str) -> None:
    """Deleting a missing key is not an error."""
    _announce_effect()
    with _answered():
        state.delete(_check.to_text("key", key))


def compare_and_set(key: str, expected: Union[str, bytes, None], value: Union[str, bytes, None]) -> bool:
    """Sets `value` if the key holds `expected`, and returns whether it did. None means an absent key."""
    _announce_effect()
    with _answered():
        return state.compare_and_set(_check.to_text("key", key), _bytes("expected", expected), _bytes("value", value))


def scan(prefix: str, after: Optional[str] = None, limit: int = 1000) -> list[tuple[str, bytes]]:
    """Entries whose key starts with `prefix`, in byte order of the keys, after the key `after`, at most `limit` (1 to 1,000)."""
    prefix, after = _check.to_text("prefix", prefix), _check.to_optional_text("after", after)
    limit = _check.to_integer("limit", limit, 0, 2**32 - 1)
    with _answered():
        return [(entry.key, entry.value) for entry in state.scan(prefix, after, limit)]


def _bytes(name: str, value: Union[str, bytes, None]) -> Optional[bytes]:
    return None if value is None else _check.to_bytes(name, value)


class SessionState:
    """The operations of `session`. Their keys, including those of a scan, have no prefix."""

    def get(self, key: str) -> bytes | None:
        """The value's bytes, or None if the key is absent."""
        return get(_stored_key(key))

    def get_json(self, key: str, default: Any = None) -> Any:
        """The value read as JSON, or `default` if the key is absent."""
        return get_json(_stored_key(key), default)

    def set(self, key: str, value: str | bytes, *, ttl: timedelta | None = None) -> None:
        """With `ttl`, the key expires that long after the commit. Without it, the key is permanent."""
        set(_stored_key(key), value, ttl=ttl)

    def set_json(self, key: str, value: Any, *, ttl: timedelta | None = None) -> None:
        """Like `set`, with the value written as JSON."""
        set_json(_stored_key(key), value, ttl=ttl)

    def delete(self, key: str) -> None:
        """Deleting a missing key is not an error."""
        delete(_stored_key(key))

    def compare_and_set(self, key: str, expected: str | bytes | None, value: str | bytes | None) -> bool:
        """Sets `value` if the key holds `expected`, and returns whether it did. None means an absent key."""
        return compare_and_set(_stored_key(key), expected, value)

    def scan(self, prefix: str, after: str | None = None, limit: int = 1000) -> list[tuple[str, bytes]]:
        """The session's entries whose key starts with `prefix`, in byte order of the keys, after the key `after`, at
        most `limit` (1 to 1,000)."""
        session_prefix = _current_prefix()
        stored_prefix = _join_key(session_prefix, _check.to_text("prefix", prefix))
        stored_after = None if after is None else _join_key(session_prefix, _check.to_text("after", after))
        return [(key.removeprefix(session_prefix), value) for key, value in scan(stored_prefix, stored_after, limit)]


session: SessionState = SessionState()
"""State that belongs to the session of the message being handled.

Each session has its own keys. `sprag sessions show ID` lists them, and `sprag forget` erases them with the session.
They are stored as `$session/ID/KEY`, and that prefix counts towards a key's 1,024 bytes.

In a message without a session, every method raises `StateFailed`, with the error `invalid`."""


def _current_prefix() -> str:
    session_id = _session.current_id()
    if not session_id:
        raise _invalid(
            "state.session needs a session, but this message has none; send it with a session id, or use state"
        )
    return _session.key_prefix(session_id)


def _stored_key(key: object) -> str:
    text = _check.to_text("key", key)
    session_prefix = _current_prefix()
    if not text:
        raise _invalid("the key is empty")
    return _join_key(session_prefix, text)


def _join_key(session_prefix: str, key: str) -> str:
    prefix_bytes = len(session_prefix.encode())
    key_bytes = len(key.encode())
    if prefix_bytes + key_bytes > _MAX_KEY_BYTES:
        raise _invalid(
            f"the key has {key_bytes} bytes and its session's prefix {prefix_bytes}, but together they can have at "
            f"most {_MAX_KEY_BYTES}; shorten the key or the session id"
        )
    return session_prefix + key


def _invalid(text: str) -> StateFailed:
    return StateFailed(state.StateError_Invalid(text))
