"""The fake of the part of `wasi:http` that the SDK uses. It calls the test's stub."""

import re
from contextlib import nullcontext
from types import SimpleNamespace

from componentize_py_types import Err, Ok
from wit_world.imports import streams
from wit_world.imports import wasi_http_types as types

from .._arguments import to_body, wrong_type
from ._run import current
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
        headers.setdefault(name.lower(), []).append(value.decode())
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
    # The SDK writes the body after this call, so the request is complete only when it asks for the response.
    return _resource(subscribe=lambda: _resource(block=lambda: None), get=lambda: Ok(Ok(_send(request.finish()))))


def _send(request: Request) -> object:
    run = current()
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
        raise Err(types.ErrorCode_ConnectionTerminated() if response else types.ErrorCode_HttpRequestDenied())
    with run.calling_stub():
        body = to_body(response.json, response.body) or b""
        headers = {name.lower(): str(value).encode() for name, value in response.headers.items()}
    if response.json is not None:
        headers.setdefault("content-type", b"application/json")
    if len(body) > run.host.limits.http_bytes:
        # The SDK reports this code and an oversized response as the same failure.
        raise Err(types.ErrorCode_ConnectionLimitReached())
    return _incoming_response(response.status, headers, [body])


def _incoming_response(status: int, headers: dict[str, bytes], unread: list[bytes]) -> object:
    def read(_length: int) -> bytes:
        if not unread:
            raise Err(streams.StreamError_Closed())
        return unread.pop()

    return _resource(
        status=lambda: status,
        headers=lambda: _resource(entries=lambda: list(headers.items())),
        consume=lambda: _resource(stream=lambda: _resource(blocking_read=read)),
    )
