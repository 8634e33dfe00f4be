"""Ends a run that used an HTTP library with the result that `sprag.http` gives for the same fault."""

import re
import traceback
from collections.abc import Iterator

from .. import Failure, log, transient
from . import clients, step_errors
from .connection import Connection
from .errors import Unsupported, not_http
from .exchange import Request


def conclude(connections: list[Connection], error: BaseException | None, is_step: bool) -> None:
    """Closes the connections. Raises the run's failure, unless that is `error` itself."""
    original = error
    for connection in connections:
        try:
            connection.close()
        except Exception as unsent:
            error = error or unsent
        if connection.is_bare and not isinstance(error, Failure):
            # The host connects only to send a request, so a port check would always succeed.
            error = not_http(f"connecting to {connection.name} without sending a request")
    if not isinstance(error, Exception):
        return
    failure = error if isinstance(error, Failure) else _classify(error, connections, is_step) or error
    if isinstance(failure, Unsupported) and error.__traceback__:
        # Only the frames: a library's message may contain the URL.
        log.error("".join([*traceback.format_tb(error.__traceback__), str(failure)]))
    if failure is not original:
        raise failure


def _classify(error: BaseException, connections: list[Connection], is_step: bool) -> Failure | None:
    requests = [request for connection in connections for request in connection.sent]
    for link in _chain(error, set()):
        if failure := link if isinstance(link, Unsupported) else getattr(link, "sprag_failure", None):
            return failure
        status = clients.status_of(link)
        responses = (request.response for request in reversed(requests))
        response = next((it for it in responses if it and it.status == status), None)
        if is_step and status and step_errors.is_error_response(link, status, response):
            source = f"{response.host} answered" if response else "HTTP status"
            return step_errors.to_failure(link, status, response, f"{source} {status} ({_describe(error, requests)})")
        if response:
            try:
                response.success()
            except Failure as failure:
                result = failure.failure.value
                result.text += f" ({_describe(error, requests)})"
                return Failure(failure.failure, result.text)
        if requests and clients.is_network_error(link):
            hosts = ", ".join(sorted({request.authority for request in requests}))
            return transient(f"{hosts}: {type(error).__name__}")
    return None


def _chain(error: BaseException | None, seen: set[int]) -> Iterator[BaseException]:
    """The error and those that it wraps, outermost first."""
    if error is None or id(error) in seen:
        return
    seen.add(id(error))
    yield error
    for member in error.exceptions if isinstance(error, BaseExceptionGroup) else ():
        yield from _chain(member, seen)
    yield from _chain(error.__cause__, seen)
    # A built-in error in an `except` block, such as a KeyError, is a bug in that block and wraps nothing.
    if type(error).__module__ != "builtins":
        yield from _chain(error.__context__, seen)


def _describe(error: BaseException, requests: list[Request]) -> str:
    return f"{type(error).__name__}: {_without_urls(str(error), requests)}"


def _without_urls(text: str, requests: list[Request]) -> str:
    """Failures are stored, and any part of a URL but its host may be secret."""
    text = re.sub(r"(https?://)(?:[^/\s]*@)?([^/?#\s'\"]*)[^\s'\"]*", r"\1\2", text)
    parts = {part for request in requests for part in request.target.split("?", 1) if len(part) > 1}
    for part in sorted(parts, key=len, reverse=True):
        text = text.replace(part, "...")
    return re.split("\nFor more information|\nRedirect location", text)[0]
