"""Ends a run that used an HTTP library with the result that `sprag.http` gives for the same fault."""

import re
import traceback

from wit_world.imports import types

from .. import Failure, _causes, _http_errors, failed, log, transient
from . import clients
from .connection import Connection
from .errors import Unsupported, not_http
from .exchange import Request


def conclude(connections: list[Connection], error: BaseException | None, is_workflow: bool) -> None:
    """Closes the connections. Raises the run's failure, unless that is `error` itself."""
    original = error
    for connection in connections:
        try:
            connection.close()
        except Exception as unsent:
            error = error or unsent
        if connection.is_bare and not isinstance(error, Failure):
            # The host connects only to send a request, so a port check would always succeed.
            subject = f"connecting to {connection.name} without sending a request"
            # Creating the error reports it. The host decides the result, because it knows `ignore_refusals`.
            not_http(f"socket:{connection.name}", subject, connection.place)
    if not isinstance(error, Exception):
        return
    failure = error if isinstance(error, Failure) else _classify(error, connections, is_workflow) or error
    if isinstance(failure, Unsupported) and error.__traceback__:
        # Only the frames: a library's message may contain the URL.
        log.error("".join([*traceback.format_tb(error.__traceback__), str(failure)]))
    if failure is not original:
        raise failure


def _classify(error: BaseException, connections: list[Connection], is_workflow: bool) -> Failure | None:
    requests = [request for connection in connections for request in connection.sent]
    for link in _causes.walk(error, with_context=True):
        if failure := link if isinstance(link, Unsupported) else getattr(link, "sprag_failure", None):
            return failure
        if is_workflow or isinstance(link, Failure):
            continue
        if failure := _classify_status(link, error, requests):
            return failure
        if requests and clients.is_network_error(link):
            hosts = ", ".join(sorted({request.authority for request in requests}))
            text = f"{hosts}: {type(error).__name__}"
            kind = _http_errors.classify_fault("HTTP-response-incomplete", None)
            return failed(kind, text) if kind else transient(text)
    # A workflow's function that wraps a step's failure has caught it.
    return None if is_workflow else _find_wrapped_failure(error)


def _find_wrapped_failure(error: BaseException) -> Failure | None:
    """The SDK's own failure keeps its meaning inside a wrapper if it is transient or that of a request."""
    failure = next((link for link in _causes.walk(error) if isinstance(link, Failure)), None)
    if failure and (isinstance(failure.failure, types.Failure_Transient) or (failure.kind or "").startswith("http-")):
        return failure
    return None


def _classify_status(link: BaseException, error: BaseException, requests: list[Request]) -> Failure | None:
    """The failure for the response that `link` reports, if any. `error` is the outermost exception."""
    status = clients.status_of(link)
    if status is None or not 300 <= status <= 599:
        return None
    request = next((it for it in reversed(requests) if it.head and it.head.status == status), None)
    if request and (response := request.response):
        source = f"{response.host} answered"
        headers = {name: value.decode("latin-1") for name, value in reversed(response.headers)}
    elif status >= 400 and clients.is_response_error(link):
        source = "HTTP status"
        headers = clients.headers_of(link)
    else:
        return None
    code = clients.code_of(link)
    codes = [type(link).__name__, code or ""]
    body = f"{_without_urls(str(link), requests)}\n{request.read_error_body() if request else ''}"
    text = f"{source} {status} ({_without_urls(_causes.describe(error), requests)})"
    failure = _http_errors.classify_response(status, headers, body, text, codes, is_library=True)
    if failure.details and code is not None:
        failure.details["code"] = code
    return failure


def _without_urls(text: str, requests: list[Request]) -> str:
    text = _causes.without_urls(text)
    parts = {part for request in requests for part in request.target.split("?", 1) if len(part) > 1}
    for part in sorted(parts, key=len, reverse=True):
        text = text.replace(part, "...")
    return re.split("\nFor more information|\nRedirect location", text)[0]
