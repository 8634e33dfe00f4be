"""A fake of the part of `wasi:http` that a blocking client needs, for handlers that import it."""

import re
from contextlib import nullcontext
from types import SimpleNamespace

from componentize_py_types import Err, Ok
from wit_world.imports import streams
from wit_world.imports import wasi_http_types as types

from ._http import FORBIDDEN_HEADER, TOKEN, call_stub
from ._run import current_for
from ._values import Request

#: The request header that asks the host to decode the response. Stubs and servers never see it.
_OPT_IN = "sprag-decompress"


def _resource(**methods: object) -> object:
    return nullcontext(SimpleNamespace(**methods))


def to_headers(fields: list[tuple[str, bytes]]) -> dict[str, str]:
    headers: dict[str, list[str]] = {}
    for name, value in fields:
        if not TOKEN.fullmatch(name) or re.search(rb"[\x00-\x08\x0a-\x1f\x7f]", value):
            raise Err(f"header {name!r} is invalid")
        if FORBIDDEN_HEADER.fullmatch(name.lower()):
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

    # A client writes the body after this call, so the request is complete only when it asks for the response.
    def get() -> Ok:
        try:
            return Ok(Ok(_send(request.finish())))
        except Err as error:
            return Ok(error)

    return _resource(subscribe=lambda: _resource(block=lambda: None, ready=lambda: True), get=get)


def _send(request: Request) -> object:
    try:
        status, headers, content = call_stub(request, request.headers.pop(_OPT_IN, None) == "true")
    except Err as error:
        name = "".join(word.capitalize() for word in error.value.code.split("-"))
        raise Err(getattr(types, f"ErrorCode_{name}")()) from None
    return _incoming_response(status, headers, [content])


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
