"""The session of the current run, and the prefix of its state keys."""

_scopes: list["Scope"] = []


class Scope:
    """Makes a session the current one. Scopes nest when a test's stub delivers a message to another test host."""

    def __init__(self, session_id: str | None) -> None:
        self.session_id = session_id

    def __enter__(self) -> None:
        _scopes.append(self)

    def __exit__(self, kind: object, error: object, trace: object) -> None:
        _scopes.pop()


def current_id() -> str | None:
    if not _scopes:
        raise RuntimeError("state.session was used outside a handler; use it in a function that handles a message")
    return _scopes[-1].session_id


def key_prefix(session_id: str) -> str:
    """The host finds a session's keys by this prefix. Escaping keeps it from being the start of another session's."""
    escaped = session_id.replace("%", "%25").replace("/", "%2F")
    return f"$session/{escaped}/"
