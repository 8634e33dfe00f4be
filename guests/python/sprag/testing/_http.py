"""The fake of the host's `http` interface. It calls the test's stub."""

import re

from componentize_py_types import Err
from wit_world.imports import http

from .._arguments import to_body, wrong_type
from ._content_coding import decompress
from ._run import current, current_for
from ._sql import check_request
from ._values import Request, Response

TOKEN = re.compile(r"[\w!#$%&'*+.^`|~-]+", re.ASCII)
FORBIDDEN_HEADER = re.compile(
    "host|(proxy-)?connection|keep-alive|proxy-auth(enticate|orization)|transfer-encoding|upgrade|http2-settings"
)

_staged_pieces: list[bytes] = []
#: A stub responds at once, so each started request has one part.
_unread: dict[int, http.Part] = {}


def stage_body(piece: bytes) -> None:
    _staged_pieces.append(piece)


def send(request: http.Request) -> http.Response:
    part = _exchange(0, request)
    if part.error:
        raise Err(part.error)
    return http.Response(part.head, part.body)


def start(id: int, request: http.Request) -> None:
    _unread[id] = _exchange(id, request)


def wait(ids: list[int], _timeout: int | None) -> list[http.Part]:
    return [_unread.pop(id) for id in ids]


def start_and_wait(id: int, request: http.Request, _timeout: int) -> http.Part:
    return _exchange(id, request)


def cancel(id: int) -> None:
    _unread.pop(id, None)


def _exchange(id: int, request: http.Request) -> http.Part:
    body = None if request.body is None else b"".join([*_staged_pieces, request.body])
    _staged_pieces.clear()
    current_for("send an HTTP request")
    url = re.sub(r"^\w+://[^/?]*(?=\?|$)", r"\g<0>/", request.url)
    sent = Request(body or b"", request.method, url, _to_headers(request.headers, body))
    try:
        status, headers, content = call_stub(sent, request.negotiation is http.Negotiation.DECOMPRESS)
    except Err as error:
        return http.Part(id, None, b"", True, error.value)
    head = http.Head(status, "".join(f"{name}: {value.decode('latin-1')}\r\n" for name, value in headers))
    if isinstance(content, str):
        return http.Part(id, head, b"", True, http.HttpError("internal-error", content))
    return http.Part(id, head, content, True, None)


def _error(code: str, detail: str | None = None) -> Err:
    return Err(http.HttpError(code, detail))


def _invalid_header(reason: str) -> Err:
    return _error("HTTP-request-header-invalid", f"invalid request: {reason}")


def _to_headers(fields: list[tuple[str, str]], body: bytes | None) -> dict[str, str]:
    headers: dict[str, list[str]] = {}
    length = str(len(body or b""))
    for original, value in fields:
        name = original.lower()
        if not TOKEN.fullmatch(original):
            raise _invalid_header("a header's name is invalid")
        if FORBIDDEN_HEADER.fullmatch(name):
            raise _invalid_header(f"the header {name} is reserved for the host")
        if re.search(r"[^\t -~\x80-\xff]", value):
            raise _invalid_header(f"the header {name} has an invalid value")
        if name == "content-length" and value != length:
            raise _invalid_header("the header content-length differs from the body's length")
        headers.setdefault(name, []).append(value.encode("latin-1").decode(errors="backslashreplace"))
    if body is not None:
        headers["content-length"] = [length]
    return {name: ", ".join(values) for name, values in headers.items()}


def call_stub(request: Request, wants_decoding: bool) -> tuple[int, list[tuple[str, bytes]], bytes | str]:
    """Returns the status, the headers, and the body or the reason why it cannot be read."""
    run = current()
    if not TOKEN.fullmatch(request.method) or request.method == "CONNECT":
        raise _error("HTTP-request-method-invalid")
    if not re.match("https?://[^/@]+/", request.url) or re.search(r"[\x00-\x20\x7f]", request.url):
        raise _error("HTTP-request-URI-invalid")
    check_request(request.method)
    if len(run.requests) >= run.host.limits.http_requests:
        run.refuse("http-too-much", "limits.http_requests", "the run exceeds limits.http_requests")
        raise _error("connection-limit-reached")
    run.requests.append(request)
    with run.calling_stub():
        response = run.host.http(request) if run.host.http else None
        if not isinstance(response, Response | OSError | None):
            raise wrong_type("the http stub's result", "a Response, a ConnectionError or None", response)
    if response is None:
        host = request.url.split("/")[2]
        run.refuse("http-denied", f"http:{host}", f"{host} is not granted: the test's http stub returned no response")
    if not isinstance(response, Response):
        raise _error(_error_code(response))
    with run.calling_stub():
        body = to_body(response.json, response.body) or b""
        headers = [
            (name.lower(), str(value).encode())
            for name, values in response.headers.items()
            for value in (values if isinstance(values, list) else [values])
            if not FORBIDDEN_HEADER.fullmatch(name.lower())
        ]
    if response.json is not None and "content-type" not in dict(headers):
        headers.append(("content-type", b"application/json"))
    limit = run.host.limits.http_bytes
    content: bytes | str = body
    if len(body) > limit:
        content = "its response exceeds limits.http_bytes"
    elif wants_decoding:
        with run.calling_stub():
            content = decompress(request.method, response.status, headers, body, limit)
    if isinstance(content, str) and "limits.http_bytes" in content:
        run.refuse("http-too-much", "limits.http_bytes", content)
    return response.status, headers, content


def _error_code(error: OSError | None) -> str:
    match error:
        case None:
            return "HTTP-request-denied"
        case ConnectionRefusedError():
            return "connection-refused"
        case TimeoutError():
            return "connection-read-timeout"
    return "connection-terminated"
