"""Sends one request through `wasi:http`, and writes its response as HTTP/1.1."""

import errno
import socket
import sys
from collections.abc import Callable, Generator
from dataclasses import dataclass
from http import HTTPStatus
from typing import Any, NoReturn

from componentize_py_types import Err

from .. import Failure, failed, transient
from .errors import CA_FILES, Unsupported
from .parser import Message

try:
    from wit_world.imports import outgoing_handler, streams
    from wit_world.imports import wasi_http_types as types
except ImportError:
    HAS_HTTP = False
else:
    from .. import http

    HAS_HTTP = True

_PIECE = 64 << 10
#: These describe the virtual connection. The host writes its own.
_CONNECTION_HEADERS = {"host", "connection", "keep-alive", "proxy-connection", "transfer-encoding", "expect"}
_SPELLINGS = {"etag": "ETag", "www-authenticate": "WWW-Authenticate"}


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
    #: The status and headers, once they have arrived.
    response: "http.Answer | None" = None

    @property
    def target(self) -> str:
        return self.message.target


def exchange(request: Request, timeout: float | None, is_blocking: bool) -> Generator[bytes | None, None, bytes]:
    """Yields the response's bytes and returns the last of them. Unless it may block, it yields None while it waits.

    Raises EOFError if the server closed the connection early."""
    if not HAS_HTTP:
        text = "HTTP requests need `import wasi:http/outgoing-handler@0.2.0;` in the world in wit/world.wit"
        raise Unsupported(text)
    with _start(request, timeout) as future, future.subscribe() as pollable:
        if is_blocking:
            pollable.block()
        else:
            # The first step only sends, because the caller may not be reading yet.
            yield None
            while not pollable.ready():
                yield None
        result = future.get()
    if isinstance(result.value, Err):
        _raise(request, result.value.value)
    with result.value.value as response:
        with response.headers() as headers:
            request.response = http.Answer(request.authority, response.status(), headers.entries(), b"")
        with response.consume() as body, body.stream() as stream:
            read = stream.blocking_read if is_blocking else stream.read
            return (yield from _serialize(request, request.response, lambda: _read(request, read)))


def _start(request: Request, timeout: float | None) -> Any:
    message = request.message
    fields = [field for field in message.headers if field[0] not in _CONNECTION_HEADERS]
    is_chunked = bool(message.header("transfer-encoding"))
    if is_chunked and message.method in ("GET", "HEAD"):
        # The host takes these methods to have no body unless its length is declared.
        fields.append(("content-length", b"%d" % len(message.body)))
    try:
        outgoing = types.OutgoingRequest(types.Fields.from_list(fields))
        outgoing.set_method(types.Method_Other(message.method))
        outgoing.set_scheme(types.Scheme_Https() if request.is_tls else types.Scheme_Http())
        outgoing.set_authority(request.authority)
        outgoing.set_path_with_query(message.target)
    except Err:
        raise _marked(http.HttpFailed("invalid", f"{request.authority}: invalid header, method or URL")) from None
    body = outgoing.body() if message.body or is_chunked else None
    options = types.RequestOptions()
    options.set_connect_timeout(_to_nanos(request.connect_timeout))
    options.set_first_byte_timeout(_to_nanos(timeout))
    options.set_between_bytes_timeout(_to_nanos(timeout))
    try:
        future = outgoing_handler.handle(outgoing, options)
    except Err as error:
        _raise(request, error.value)
    if body is not None:
        http._write(body, message.body)
    return future


def _to_nanos(seconds: float | None) -> int | None:
    return int(min(seconds * 1e9, 2**63)) if seconds else None


def _read(request: Request, read: Callable[[int], bytes]) -> bytes | None:
    """Returns None at the end of the body, and no bytes if none are ready."""
    try:
        return read(_PIECE)
    except Err as error:
        if isinstance(error.value, streams.StreamError_Closed):
            return None
        with error.value.value as cause:
            reason = cause.to_debug_string()
    if "limits.http_bytes" in reason:
        raise _marked(http.HttpFailed("too-much", f"{request.authority}: the response exceeds limits.http_bytes"))
    if "timeout" in reason.lower():
        raise _marked(TimeoutError("timed out"), transient(f"{request.authority}: ConnectionReadTimeout"))
    raise EOFError


def _serialize(
    request: Request, response: "http.Answer", read: Callable[[], bytes | None]
) -> Generator[bytes | None, None, bytes]:
    status, length = response.status, response.header("content-length")
    phrase = HTTPStatus(status).phrase if status in HTTPStatus._value2member_map_ else ""
    head = f"HTTP/1.1 {status} {phrase}\r\n".encode()
    head += b"".join(b"%s: %s\r\n" % (_capitalize(name).encode(), value) for name, value in response.headers)
    if request.message.method == "HEAD" or status in (204, 304) or length == "0":
        return head + b"\r\n"
    # Chunks let the library tell a complete body from an interrupted one.
    is_chunked = length is None and not request.message.is_http_1_0
    yield head + (b"Transfer-Encoding: chunked\r\n\r\n" if is_chunked else b"\r\n")
    received = 0
    while (piece := read()) is not None:
        received += len(piece)
        if str(received) == length:
            return piece
        if not piece:
            yield None
        else:
            yield b"%x\r\n%s\r\n" % (len(piece), piece) if is_chunked else piece
    if not is_chunked:
        raise EOFError
    return b"0\r\n\r\n"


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


def _raise(request: Request, code: object) -> NoReturn:
    """Raises the error that a real socket would, or a `Failure` if the host refused the request."""
    name = type(code).__name__.removeprefix("ErrorCode_")
    failure: Any = http._failure(request.authority, code)
    ssl = sys.modules["_ssl"]
    error: OSError
    match name:
        case "HttpRequestDenied":
            advice = f'add "{request.grant}" to the handler\'s `grant` in sprag.toml, or set `http` in a unit test'
            raise _marked(http.HttpFailed("denied", f"{request.authority} is not granted: {advice}"))
        case "ConnectionLimitReached":
            raise _marked(failed("http-too-much", f"{request.authority}: the run exceeds limits.http_requests"))
        case _ if failure.error != "failed":
            raise _marked(failure)
        case "ConnectionReadTimeout":
            raise _marked(TimeoutError("timed out"), failure)
        case "TlsCertificateError" if not request.verifies:
            raise Unsupported(f"{request.authority}: certificate verification cannot be turned off; {CA_FILES}")
        case "TlsCertificateError":
            reason = f"certificate verify failed; if a private CA issued it, {CA_FILES}"
            error = ssl.SSLCertVerificationError(ssl.SSL_ERROR_SSL, f"[SSL: CERTIFICATE_VERIFY_FAILED] {reason}")
            vars(error).update(library="SSL", reason="CERTIFICATE_VERIFY_FAILED", verify_code=1, verify_message=reason)
            failure = transient(f"{request.authority}: {reason}")
        case "TlsProtocolError":
            error = ssl.SSLError(ssl.SSL_ERROR_SSL, "[SSL] the TLS handshake failed")
        case "DnsError":
            error = socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        case "ConnectionRefused":
            error = ConnectionRefusedError(errno.ECONNREFUSED, "Connection refused")
        case "ConnectionTimeout":
            error = TimeoutError("timed out")
        case "DestinationUnavailable":
            error = OSError(errno.EHOSTUNREACH, "No route to host")
        case _:
            raise EOFError
    raise _marked(request.wrap_connect_error(error), failure)
