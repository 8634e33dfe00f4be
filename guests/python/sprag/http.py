"""Requests over HTTP, to the hosts that `sprag.toml` grants: `grant = ["http:api.example.com"]`. Needs the import in `wit/world.wit`.

    from sprag import http

    answer = http.post(
        "https://api.example.com/charges", json={"cents": 500}, headers={"Idempotency-Key": message.event_id}
    ).success()

A request is sent immediately and cannot be rolled back, so a repeated run sends it again. Send one request with an
effect per message, with an idempotency key that stays the same across retries, such as the event id.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from datetime import timedelta
from typing import Any, Optional, Union

from componentize_py_types import Err
from wit_world.imports import outgoing_handler, streams
from wit_world.imports import wasi_http_types as types

from . import Failure, _http_fields, _json, _text, failed, transient
from . import _arguments as _check

# Bytes asked for at a time.
_PIECE = 64 << 10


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
        return _http_fields.decode_text(self.body, self._charset())

    def _charset(self) -> str:
        return _http_fields.charset_of(self.header("content-type") or "") or "utf-8"

    def json(self) -> Any:
        """The body as JSON. Invalid JSON fails the run as `http-answer`."""
        try:
            # JSON's own first bytes tell UTF-8 from UTF-16 more reliably than the header does.
            is_unicode = self._charset().startswith("utf")
            return _json.loads(_text.decode(self.body) if is_unicode else self.text().removeprefix("\ufeff"))
        except ValueError as error:
            raise failed("http-answer", f"{self.host}: {error}") from error

    def success(self) -> "Answer":
        """Returns the response if its status is 2xx. Statuses 408, 425, 429 and 5xx are transient failures, so the
        message is redelivered; others fail as `http-status`."""
        if 200 <= self.status <= 299:
            return self
        text = f"{self.host} answered {self.status}"
        if self.status in (408, 425, 429) or self.status >= 500:
            raise transient(text, _http_fields.retry_delay(self.header("retry-after") or "", self.header("date") or ""))
        raise failed("http-status", text)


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
    time is left. With `decompress=False`, no compression is requested, and a compressed body is returned as the
    server sent it."""
    scheme, _, rest = _check.to_text("url", url).partition("://")
    if scheme not in ("https", "http"):
        raise HttpFailed("invalid", "the URL must start with https:// or http://")
    rest = rest.partition("#")[0]
    end = min((at for at in map(rest.find, "/?") if at >= 0), default=len(rest))
    host, path = rest[:end], rest[end:]
    if headers and not isinstance(headers, Mapping):
        raise _check.wrong_type("headers", "a dict", headers)
    fields = [
        (_check.to_text("a name in headers", name), _check.to_text(f"headers[{name!r}]", value).encode())
        for name, value in (headers or {}).items()
    ]
    if json is not None and not any(name.lower() == "content-type" for name, _ in fields):
        fields.append(("Content-Type", b"application/json"))
    content = _check.to_body(json, body)
    if content is not None:
        fields.append(("Content-Length", str(len(content)).encode()))
    # The host removes this header.
    fields.append(("sprag-decompress", b"true" if decompress else b"false"))
    try:
        made = types.OutgoingRequest(types.Fields.from_list(fields))
        made.set_method(types.Method_Other(_check.to_text("method", method)))
        made.set_scheme(types.Scheme_Https() if scheme == "https" else types.Scheme_Http())
        made.set_authority(host)
        made.set_path_with_query(path if path.startswith("/") else f"/{path}")
        outgoing = None if content is None else made.body()
        options = _options(timeout)
    except Err as error:
        raise HttpFailed("invalid", f"{host}: invalid request: {error.value}") from error
    try:
        with outgoing_handler.handle(made, options) as coming:
            if outgoing is not None:
                _write(outgoing, content)
            with coming.subscribe() as pollable:
                pollable.block()
            # It is there, and nobody has asked for it before.
            answer = coming.get().value
    except Err as error:
        raise _failure(host, error.value) from error
    if isinstance(answer, Err):
        raise _failure(host, answer.value)
    with answer.value as response:
        return _read(host, response)


def _options(timeout: Optional[timedelta]) -> Optional[types.RequestOptions]:
    if timeout is None:
        return None
    if not isinstance(timeout, timedelta):
        raise _check.wrong_type("timeout", "a timedelta", timeout)
    nanos = _check.to_integer("timeout in nanoseconds", timeout // timedelta(microseconds=1) * 1000, 0)
    options = types.RequestOptions()
    options.set_connect_timeout(nanos)
    options.set_first_byte_timeout(nanos)
    options.set_between_bytes_timeout(nanos)
    return options


def _write(body: types.OutgoingBody, content: bytes) -> None:
    try:
        with body.write() as stream:
            while content:
                room = stream.check_write()
                if room == 0:
                    with stream.subscribe() as writable:
                        writable.block()
                    continue
                stream.write(content[:room])
                content = content[room:]
        types.OutgoingBody.finish(body, None)
    except Err:
        # Who does not read to the end has answered, or the answer says what went wrong.
        pass


def _read(host: str, response: types.IncomingResponse) -> Answer:
    status = response.status()
    with response.headers() as headers:
        fields = headers.entries()
    pieces = []
    with response.consume() as body, body.stream() as stream:
        while True:
            try:
                pieces.append(stream.blocking_read(_PIECE))
            except Err as error:
                if isinstance(error.value, streams.StreamError_Closed):
                    return Answer(host, status, fields, b"".join(pieces))
                with error.value.value as cause:
                    why = cause.to_debug_string()
                raise HttpFailed("too-much" if "limits.http_bytes" in why else "failed", f"{host}: {why}") from error


def _failure(host: str, code: types.ErrorCode) -> HttpFailed:
    kinds = {
        types.ErrorCode_HttpRequestDenied: "denied",
        types.ErrorCode_DestinationIpProhibited: "denied",
        types.ErrorCode_HttpRequestUriInvalid: "invalid",
        types.ErrorCode_HttpRequestMethodInvalid: "invalid",
        types.ErrorCode_HttpRequestHeaderSize: "invalid",
        types.ErrorCode_HttpRequestBodySize: "invalid",
        types.ErrorCode_ConnectionLimitReached: "too-much",
    }
    name = type(code).__name__.removeprefix("ErrorCode_")
    return HttpFailed(kinds.get(type(code), "failed"), f"{host}: {name}")
