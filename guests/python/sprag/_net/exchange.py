"""Sends one request through the host, and writes its response as HTTP/1.1."""

import errno
import itertools
import math
import socket
import sys
import zlib
from collections.abc import Callable, Generator
from dataclasses import dataclass, field
from http import HTTPStatus
from typing import Any, NoReturn

from componentize_py_types import Err

from .. import Failure, _refusals
from .._http_errors import BODY_START
from .errors import CA_FILES, Unsupported, unsupported_option
from .parser import Message

try:
    from wit_world.imports import http as host
except ImportError:
    HAS_HTTP = False
else:
    from .. import http

    HAS_HTTP = True

#: These describe the virtual connection. The host writes its own.
_CONNECTION_HEADERS = {"host", "connection", "keep-alive", "proxy-connection", "transfer-encoding", "expect"}
_SPELLINGS = {"etag": "ETag", "www-authenticate": "WWW-Authenticate"}
_PHRASES = {status.value: status.phrase for status in HTTPStatus}
#: In milliseconds. The request's own timeouts and the run's time limit end a wait earlier.
_LONGEST_WAIT = 2**32 - 1
_ids = itertools.count(1)


@dataclass
class Request:
    message: Message
    authority: str
    #: The grant that allows the request.
    grant: str
    is_tls: bool
    verifies: bool
    connect_timeout: float | None
    wrap_connect_error: Callable[[OSError], Exception]
    id: int = field(default_factory=_ids.__next__)
    #: The host's status and headers, once they have arrived.
    head: Any = None
    #: A part of the response that `wait` has fetched, and the library has not yet read.
    part: Any = None
    #: Whether the host has more parts.
    is_open: bool = False
    #: The start of an error response's body, which a library's error may leave out. It can be compressed.
    error_body: bytes = b""

    @property
    def target(self) -> str:
        return self.message.target

    @property
    def response(self) -> "http.Answer | None":
        return http._to_answer(self.authority, self.head, b"") if self.head else None

    def read_error_body(self) -> str:
        try:
            # Recognises both gzip and zlib.
            body = zlib.decompressobj(zlib.MAX_WBITS | 32).decompress(self.error_body, BODY_START)
        except zlib.error:
            body = self.error_body
        return body.decode(errors="replace")


def wait(requests: list[Request], timeout: float | None) -> None:
    """Waits until one of these open requests has a part. Each must have read its previous part."""
    by_id = {request.id: request for request in requests}
    for part in host.wait(list(by_id), None if timeout is None else _to_millis(timeout)):
        request = by_id[part.id]
        request.part = part
        request.is_open = not part.is_last


def exchange(request: Request, timeout: float | None, is_blocking: bool) -> Generator[bytes | None, None, bytes]:
    """Yields the response's bytes and returns the last of them. Unless it may block, it yields None while it waits.

    Raises EOFError if the server closed the connection early."""
    if not HAS_HTTP:
        text = "HTTP requests need `import wasi:http/outgoing-handler@0.2.0;` in the world in wit/world.wit"
        raise Unsupported(_refusals.report("http", text))
    _start(request, timeout, is_blocking)
    try:
        if not is_blocking:
            # The first step only sends, because the caller may not be reading yet.
            yield None
        return (yield from _serialize(request, is_blocking))
    finally:
        if request.is_open:
            request.is_open = False
            host.cancel(request.id)


def _start(request: Request, timeout: float | None, is_blocking: bool) -> None:
    message = request.message
    # Any other target would become a part of the URL's host.
    if not message.target.startswith(("/", "?")):
        raise _marked(http.HttpFailed("invalid", f"{request.authority}: invalid header, method or URL"))
    url = f"{'https' if request.is_tls else 'http'}://{request.authority}{message.target}"
    fields = [(name, value.decode("latin-1")) for name, value in message.headers if name not in _CONNECTION_HEADERS]
    body = message.body if message.body or message.header("transfer-encoding") else None
    timeouts = [_to_millis(seconds) if seconds else None for seconds in (request.connect_timeout, timeout)]
    try:
        outgoing = host.Request(message.method, url, fields, http._stage(body), host.Negotiation.RAW, *timeouts)
        if is_blocking:
            request.part = host.start_and_wait(request.id, outgoing, _LONGEST_WAIT)
        else:
            host.start(request.id, outgoing)
    except Err as error:
        _raise(request, error.value)
    request.is_open = not (request.part and request.part.is_last)


def _to_millis(seconds: float) -> int:
    return math.ceil(min(seconds * 1000, 2**63))


def _next_part(request: Request, is_blocking: bool) -> Generator[None, None, Any]:
    while not request.part:
        wait([request], None if is_blocking else 0)
        if not request.part:
            yield None
    part = request.part
    request.part = None
    return part


def _serialize(request: Request, is_blocking: bool) -> Generator[bytes | None, None, bytes]:
    part = yield from _next_part(request, is_blocking)
    if not part.head:
        _raise(request, part.error)
    request.head = part.head
    status = part.head.status
    lines = [f"HTTP/1.1 {status} {_PHRASES.get(status, '')}"]
    length = None
    for line in part.head.headers.split("\r\n")[:-1]:
        name, _, value = line.partition(": ")
        lines.append(f"{_capitalize(name)}: {value}")
        if name == "content-length" and length is None:
            length = value
    has_body = request.message.method != "HEAD" and status not in (204, 304) and length != "0"
    # Chunks let the library tell a complete body from an interrupted one.
    is_chunked = has_body and length is None and not request.message.is_http_1_0
    lines.append("Transfer-Encoding: chunked\r\n\r\n" if is_chunked else "\r\n")
    data = "\r\n".join(lines).encode("latin-1")
    if not has_body:
        return data
    received = 0
    while True:
        received += len(part.body)
        if status >= 400:
            request.error_body = (request.error_body + part.body[:BODY_START])[:BODY_START]
        data += b"%x\r\n%s\r\n" % (len(part.body), part.body) if is_chunked and part.body else part.body
        if str(received) == length:
            return data
        if is_chunked and part.is_last and not part.error:
            return data + b"0\r\n\r\n"
        if data:
            yield data
        if part.is_last:
            _raise_at_end(request, part.error)
        data = b""
        part = yield from _next_part(request, is_blocking)


def _raise_at_end(request: Request, error: Any) -> NoReturn:
    """Ends a body that neither its length nor a last chunk has ended."""
    if error:
        failure = http._failure(request.authority, error)
        if failure.error != "failed":
            raise _marked(failure)
        if error.code == "connection-read-timeout":
            raise _marked(TimeoutError("timed out"), failure)
    raise EOFError


def _capitalize(name: str) -> str:
    """The host reports names in lower case. Code that copies headers into a dict expects the usual spelling.

    Storage services send lower case, and their SDKs take the keys of an object's metadata from these names."""
    if name.startswith(("x-amz", "x-goog-", "x-ms-")):
        return name
    return _SPELLINGS.get(name) or "-".join(word.capitalize() for word in name.split("-"))


def _marked(error: Exception, failure: Failure | None = None) -> Exception:
    """Attaches the run's result for the case that nothing handles the error, however a library wraps it."""
    error.sprag_failure = failure or error  # type: ignore[attr-defined]
    return error


def _raise(request: Request, cause: Any) -> NoReturn:
    """Raises the error that a real socket would, or a `Failure` if the host refused the request."""
    failure: Any = http._failure(request.authority, cause)
    ssl = sys.modules["_ssl"]
    error: OSError
    match cause.code:
        case "HTTP-request-denied":
            advice = f'add "{request.grant}" to the handler\'s `grant` in sprag.toml, or set `http` in a unit test'
            raise _marked(http.HttpFailed(failure.error, f"{request.authority} is not granted: {advice}"))
        case "connection-limit-reached":
            raise _marked(http.HttpFailed(failure.error, f"{request.authority}: the run exceeds limits.http_requests"))
        case _ if failure.error != "failed":
            raise _marked(failure)
        case "connection-read-timeout":
            raise _marked(TimeoutError("timed out"), failure)
        case "TLS-certificate-error" if not request.verifies:
            raise unsupported_option(f"{request.authority}: certificate verification cannot be turned off; {CA_FILES}")
        case "TLS-certificate-error":
            reason = f"certificate verify failed; if a private CA issued it, {CA_FILES}"
            error = ssl.SSLCertVerificationError(ssl.SSL_ERROR_SSL, f"[SSL: CERTIFICATE_VERIFY_FAILED] {reason}")
            vars(error).update(library="SSL", reason="CERTIFICATE_VERIFY_FAILED", verify_code=1, verify_message=reason)
            failure = http.HttpFailed(failure.error, f"{request.authority}: {reason}")
        case "TLS-protocol-error":
            error = ssl.SSLError(ssl.SSL_ERROR_SSL, "[SSL] the TLS handshake failed")
        case "DNS-error":
            error = socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        case "connection-refused":
            error = ConnectionRefusedError(errno.ECONNREFUSED, "Connection refused")
        case "connection-timeout":
            error = TimeoutError("timed out")
        case "destination-unavailable":
            error = OSError(errno.EHOSTUNREACH, "No route to host")
        case _:
            raise EOFError
    raise _marked(request.wrap_connect_error(error), failure)
