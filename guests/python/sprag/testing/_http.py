"""The fake of the part of `wasi:http` that the SDK uses. It calls the test's stub."""

import re
from contextlib import nullcontext
from types import SimpleNamespace

from componentize_py_types import Err, Ok
from wit_world.imports import streams
from wit_world.imports import wasi_http_types as types

from .._arguments import to_body, wrong_type
from ._content_coding import OPT_IN, decompress
from ._run import current, current_for
from ._values import Request, Response

_TOKEN = re.compile(r"[\w!#$%&'*+.^`|~-]+", re.ASCII)
_FORBIDDEN_HEADER = re.compile(
    "host|(proxy-)?connection|keep-alive|proxy-auth(enticate|orization)|transfer-encoding|upgrade|http2-settings"
)


def _resource(**methods: object) -> object:
    return nullcontext(SimpleNamespace(**methods))


def to_headers(fields: list[tuple[str, bytes]]) -> dict[str, str]:
    headers: dict[str, list[str]] = {}
    for name, value in fields:
        if not _TOKEN.fullmatch(name) or re.search(rb"[\x00-\x08\x0a-\x1f\x7f]", value):
            raise Err(f"header {name!r} is invalid")
        if _FORBIDDEN_HEADER.fullmatch(name.lower()):
            raise Err(f"header {name!r} is reserved for the host")
        headers.setdefault(name.lower(), []).append(value.decode(errors="backslashreplace"))
    return {name: ", ".join(values) for name, values in headers.items()}


class OutgoingRequest:
    def __init__(self, headers: dict[str, str]) -> None:
        self.headers = headers
        self.content = bytearray()

    def set_method(self, method: types.Method) -> None:
        self.method = method.value

    def set_scheme(self, scheme: types.Scheme) -> None:
        self.scheme = "https" if isinstance(scheme, types.Scheme_Https) else "http"

    def set_authority(self, authority: str) -> None:
        self.authority = authority

    def set_path_with_query(self, path: str) -> None:
        self.path = path

    def body(self) -> object:
        return SimpleNamespace(write=lambda: _resource(check_write=lambda: 1 << 20, write=self.content.extend))

    def finish(self) -> Request:
        return Request(bytes(self.content), self.method, f"{self.scheme}://{self.authority}{self.path}", self.headers)


def handle(request: OutgoingRequest, _options: object) -> object:
    current_for("send an HTTP request")

    # The SDK writes the body after this call, so the request is complete only when it asks for the response.
    def get() -> Ok:
        try:
            return Ok(Ok(_send(request.finish())))
        except Err as error:
            return Ok(error)

    return _resource(subscribe=lambda: _resource(block=lambda: None, ready=lambda: True), get=get)


def _send(request: Request) -> object:
    run = current()
    wants_decoding = request.headers.pop(OPT_IN, None) == "true"
    if not _TOKEN.fullmatch(request.method) or request.method == "CONNECT":
        raise Err(types.ErrorCode_HttpRequestMethodInvalid())
    if not re.match("https?://[^/@]+/", request.url) or re.search(r"[\x00-\x20\x7f]", request.url):
        raise Err(types.ErrorCode_HttpRequestUriInvalid())
    if len(run.requests) >= run.host.limits.http_requests:
        raise Err(types.ErrorCode_ConnectionLimitReached())
    run.requests.append(request)
    with run.calling_stub():
        response = run.host.http(request) if run.host.http else None
        if not isinstance(response, Response | OSError | None):
            raise wrong_type("the http stub's result", "a Response, a ConnectionError or None", response)
    if not isinstance(response, Response):
        raise Err(_error_code(response))
    with run.calling_stub():
        body = to_body(response.json, response.body) or b""
        headers = [
            (name.lower(), str(value).encode())
            for name, values in response.headers.items()
            for value in (values if isinstance(values, list) else [values])
            if not _FORBIDDEN_HEADER.fullmatch(name.lower())
        ]
    if response.json is not None and "content-type" not in dict(headers):
        headers.append(("content-type", b"application/json"))
    limit = run.host.limits.http_bytes
    if len(body) > limit:
        return _incoming_response(response.status, headers, ["its response exceeds limits.http_bytes"])
    with run.calling_stub():
        content = decompress(request.method, response.status, headers, body, limit) if wants_decoding else body
    return _incoming_response(response.status, headers, [content])


def _error_code(error: OSError | None) -> object:
    match error:
        case None:
            return types.ErrorCode_HttpRequestDenied()
        case ConnectionRefusedError():
            return types.ErrorCode_ConnectionRefused()
        case TimeoutError():
            return types.ErrorCode_ConnectionReadTimeout()
    return types.ErrorCode_ConnectionTerminated()


def _incoming_response(status: int, headers: list[tuple[str, bytes]], unread: list[bytes | str]) -> object:
    """A text in `unread` is the cause of a failed read."""

    def read(_length: int) -> bytes:
        if not unread:
            raise Err(streams.StreamError_Closed())
        if isinstance(content := unread.pop(), str):
            raise Err(streams.StreamError_LastOperationFailed(_resource(to_debug_string=lambda: content)))
        return content

    return _resource(
        status=lambda: status,
        headers=lambda: _resource(entries=lambda: headers),
        consume=lambda: _resource(stream=lambda: _resource(blocking_read=read, read=read)),
    )
