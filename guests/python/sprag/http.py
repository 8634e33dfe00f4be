"""Requests over HTTP, to the hosts that `sprag.toml` grants: `grant = ["http:api.example.com"]`. Needs the import in `wit/world.wit`.

    from sprag import http

    answer = http.post(
        "https://api.example.com/charges", json={"cents": 500}, headers={"Idempotency-Key": message.event_id}
    ).success()

A request is sent immediately and cannot be rolled back, so a repeated run sends it again. Send one request with an
effect per message, with an idempotency key that stays the same across retries, such as the event id.
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import timedelta
from typing import Any, Optional, Union

from componentize_py_types import Err
from wit_world.imports import http as _host

from . import Failure, _http_errors, _http_fields, _trial, failed, transient
from . import _arguments as _check

# A host call can pass only so much of a body.
_PIECE = 1 << 20
_URL = re.compile(r"https?://([^/?#]*)[^#]*")


class HttpFailed(Failure):
    """A request without a response. Network errors are transient.

    `error` is `denied` (the host is not granted, or resolves to a blocked address; the log names the grant to
    add), `invalid` (the request is malformed), `too-much` (over `limits.http_requests` or `limits.http_bytes`)
    or `failed` (no complete response; the server may have processed the request)."""

    def __init__(self, error: str, text: str):
        self.error = error
        failure = transient(text) if error == "failed" else failed(f"http-{error}", text)
        super().__init__(failure.failure, text)


@dataclass
class Answer:
    """A complete HTTP response."""

    host: str
    """Errors name only the host, because they are stored and the rest of a URL may be secret."""
    status: int
    headers: list[tuple[str, bytes]]
    """Names are in lower case."""
    body: bytes

    def header(self, name: str) -> Optional[str]:
        """The first value of a header, read as ISO-8859-1 as `http.client` does. Names are case-insensitive."""
        return next(iter(self.header_values(name)), None)

    def header_values(self, name: str) -> list[str]:
        """Every header of this name, such as `Set-Cookie` or `Link`, in the server's order."""
        return [value.decode("latin-1") for other, value in self.headers if other.lower() == name.lower()]

    def text(self) -> str:
        """The body in the charset of its `Content-Type`, which can be any standard codec; by default UTF-8."""
        return _http_fields.decode_text(self.body, self.header("content-type") or "")

    def json(self) -> Any:
        """The body as JSON, whatever charset it declares. Invalid JSON fails the run as `http-answer`."""
        try:
            return _check.from_json(self.body)
        except ValueError as error:
            raise failed("http-answer", f"{self.host}: {error}") from error

    def success(self) -> "Answer":
        """Returns the response if its status is 2xx. The host decides whether another status is transient, as 429 and
        5xx are, so that the message is redelivered, or fails as `http-status`."""
        if 200 <= self.status <= 299:
            return self
        headers = {name.lower(): value.decode("latin-1") for name, value in reversed(self.headers)}
        body = self.body[: _http_errors.BODY_START].decode(errors="replace")
        raise _http_errors.classify_response(self.status, headers, body, f"{self.host} answered {self.status}")


def get(url: str, **options: Any) -> Answer:
    """Sends a GET request, with the options of `request`."""
    return request("GET", url, **options)


def post(url: str, **options: Any) -> Answer:
    """Sends a POST request, with the options of `request`."""
    return request("POST", url, **options)


def put(url: str, **options: Any) -> Answer:
    """Sends a PUT request, with the options of `request`."""
    return request("PUT", url, **options)


def patch(url: str, **options: Any) -> Answer:
    """Sends a PATCH request, with the options of `request`."""
    return request("PATCH", url, **options)


def delete(url: str, **options: Any) -> Answer:
    """Sends a DELETE request, with the options of `request`."""
    return request("DELETE", url, **options)


def request(
    method: str,
    url: str,
    *,
    headers: Optional[dict[str, str]] = None,
    json: Any = None,
    body: Union[str, bytes, None] = None,
    timeout: Optional[timedelta] = None,
    decompress: bool = True,
) -> Answer:
    """Sends a request and waits for the complete response, whatever its status. Redirects are not followed.

    `url` must be absolute. Pass `json` (any value) or `body` (a str or bytes). `timeout` applies to connecting,
    to the first byte and to each read. It defaults to, and is capped at, the point where a tenth of the run's
    time is left; in a workflow, the step's timeout applies instead. With `decompress=False`, no compression is
    requested, and a compressed body is returned as the server sent it."""
    _trial.check("send a request")
    parts = _URL.match(_check.to_text("url", url))
    if not parts:
        raise HttpFailed("invalid", "the URL must start with https:// or http://")
    if headers and not isinstance(headers, Mapping):
        raise _check.wrong_type("headers", "a dict", headers)
    fields = [
        (_check.to_text("a name in headers", name), _encode_value(_check.to_text(f"headers[{name!r}]", value)))
        for name, value in (headers or {}).items()
    ]
    if json is not None and not any(name.lower() == "content-type" for name, _ in fields):
        fields.append(("content-type", "application/json"))
    content = _check.to_body(json, body)
    method = _check.to_text("method", method)
    negotiation = _host.Negotiation.DECOMPRESS if decompress else _host.Negotiation.ACCEPT
    millis = None if timeout is None else _to_millis(timeout)
    try:
        response = _host.send(_host.Request(method, parts[0], fields, _stage(content), negotiation, millis, millis))
    except Err as error:
        raise _failure(parts[1], error.value) from error
    return _to_answer(parts[1], response.head, response.body)


def _encode_value(text: str) -> str:
    """The text in UTF-8. The host takes each character of a header value for one byte."""
    return text.encode().decode("latin-1")


def _to_millis(timeout: timedelta) -> int:
    if not isinstance(timeout, timedelta):
        raise _check.wrong_type("timeout", "a timedelta", timeout)
    nanos = _check.to_integer("timeout in nanoseconds", timeout // timedelta(microseconds=1) * 1000, 0)
    return -(-nanos // 1_000_000)


def _stage(body: Optional[bytes]) -> Optional[bytes]:
    """Passes the start of a large body to the host, and returns the rest."""
    if body is None:
        return None
    start = 0
    while len(body) - start > _PIECE:
        _host.stage_body(body[start : start + _PIECE])
        start += _PIECE
    return body[start:]


def _to_answer(host: str, head: _host.Head, body: bytes) -> Answer:
    headers = []
    for line in head.headers.split("\r\n")[:-1]:
        name, _, value = line.partition(": ")
        headers.append((name, value.encode("latin-1")))
    return Answer(host, head.status, headers, body)


def _failure(host: str, error: _host.HttpError) -> HttpFailed:
    kind = (_http_errors.classify_fault(error.code, error.detail) or "failed").removeprefix("http-")
    name = "".join(word.capitalize() for word in error.code.split("-"))
    return HttpFailed(kind, f"{host}: {error.detail or name}")
