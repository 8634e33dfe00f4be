"""Looks through the exceptions that wrap others: `raise ... from`, which libraries also use, and exception groups."""

import re
from collections.abc import Iterator


def walk(error: BaseException, *, with_context: bool = False) -> Iterator[BaseException]:
    """The error and those that it wraps, outermost first. `with_context` adds wrappers that omit the `from`."""
    seen = set()
    pending: list[BaseException | None] = [error]
    while pending:
        link = pending.pop()
        if link is None or id(link) in seen:
            continue
        seen.add(id(link))
        yield link
        # A built-in error in an `except` block, such as a KeyError, is a bug in that block and wraps nothing.
        if with_context and type(link).__module__ != "builtins":
            pending.append(link.__context__)
        pending.append(link.__cause__)
        if isinstance(link, BaseExceptionGroup):
            pending.extend(reversed(link.exceptions))


def describe(error: BaseException) -> str:
    """The error's type and message, and those of its root cause."""
    text = f"{type(error).__name__}: {error}"
    root = next((it for it in walk(error) if it.__cause__ is None and not isinstance(it, BaseExceptionGroup)), error)
    # A database error's further lines have the statement, its parameters and the values of rows.
    message = str(root).strip().partition("\n")[0]
    if root is error or (type(root).__name__ in text and message in text):
        return text
    return f"{text}; caused by {type(root).__name__}: {without_urls(message)}"


def without_urls(text: str) -> str:
    """Failures are stored, and any part of a URL but its host may be secret."""
    text = re.sub(r"(?<=://)(?:[^/\s]*@)?([^/?#\s'\"]*)[^\s'\"]*", r"\1", text)
    # urllib3 gives the path and the query without the host.
    return re.sub(r"(?<=url: )/\S+", "...", text)
