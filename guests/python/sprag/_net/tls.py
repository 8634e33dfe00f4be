"""Replacements for the methods of `ssl.SSLContext` that start TLS. They only tell the connection that it is secure."""

import os
import re
import sys
from collections.abc import Callable
from typing import Any, NoReturn

from .._places import IN_PACKAGE
from .connection import TLS_HELLO
from .errors import CA_FILES, not_http, unsupported_option
from .sockets import VirtualSocket, _is_address

# Libraries and SDKs pass their own bundles of public CAs, and the host's roots stand in for them. A bundle is
# recognised by its size, or by being part of an installed package.
_SMALLEST_BUNDLE = 5


def noting_bundles(load_verify_locations: Callable[..., None]) -> Callable[..., None]:
    def load(context: Any, cafile: Any = None, capath: Any = None, cadata: Any = None) -> None:
        load_verify_locations(context, cafile, capath, cadata)
        if cafile and re.search(IN_PACKAGE, os.fsdecode(cafile)):
            context._sprag_has_bundle = True

    return load


def verifies(context: Any) -> bool:
    """Whether the context verifies certificates. Raises if it trusts only private CAs, which the host would widen."""
    if context.verify_mode == 0:
        return False
    if not hasattr(context, "_sprag_has_bundle") and 0 < context.cert_store_stats()["x509"] < _SMALLEST_BUNDLE:
        raise unsupported_option(f"a client cannot choose its own CA certificates; remove the option and {CA_FILES}")
    return True


def _refuse_certificate(*_: object) -> NoReturn:
    raise unsupported_option(f"the server's certificate cannot be read or pinned; to trust a private CA, {CA_FILES}")


class _Certificate(dict[str, Any]):
    """Has only the name that the host verifies, for libraries that compare it again."""

    __missing__ = _refuse_certificate

    def get(self, key: str, default: Any = None) -> Any:
        return self[key]


class Session:
    """The part of `ssl.SSLObject` and `ssl.SSLSocket` that describes a connection."""

    server_side = False

    def __init__(self, context: Any, server_name: str | bytes | None) -> None:
        self.context = context
        self.server_hostname = server_name.decode() if isinstance(server_name, bytes) else server_name
        self.verifies = verifies(context)

    def getpeercert(self, binary_form: bool = False) -> dict[str, Any]:
        if binary_form:
            _refuse_certificate()
        kind = "IP Address" if _is_address(self.server_hostname) else "DNS"
        return _Certificate(subjectAltName=((kind, self.server_hostname),))

    def selected_alpn_protocol(self) -> str:
        return "http/1.1"

    def version(self) -> None:
        """Only the host knows what it negotiated."""

    cipher = shared_ciphers = compression = do_handshake = version
    get_channel_binding = _refuse_certificate


class _MemorySession(Session):
    """Copies plain text between the application and its two buffers."""

    def __init__(self, context: Any, server_name: str | bytes | None, incoming: Any, outgoing: Any) -> None:
        super().__init__(context, server_name)
        self._incoming, self._outgoing = incoming, outgoing

    def do_handshake(self) -> None:
        self._outgoing.write(TLS_HELLO + f"{self.verifies:d}{self.server_hostname or ''}".encode())

    def write(self, data: bytes) -> int:
        return self._outgoing.write(data)

    def read(self, size: int = 1024) -> bytes:
        if not self._incoming.pending and not self._incoming.eof:
            raise sys.modules["_ssl"].SSLWantReadError(2, "The operation did not complete (read)")
        return self._incoming.read(size)

    def pending(self) -> int:
        return 0

    def unwrap(self) -> None:
        """There is no shutdown handshake."""


def wrap_socket(
    context: Any,
    sock: Any,
    server_side: bool = False,
    do_handshake_on_connect: bool = True,
    suppress_ragged_eofs: bool = True,
    server_hostname: str | bytes | None = None,
    session: object = None,
) -> VirtualSocket:
    if server_side or not isinstance(sock, VirtualSocket):
        raise not_http("socket", "TLS on this socket")
    tls = Session(context, server_hostname)
    sock.start_tls(tls.server_hostname, tls.verifies)
    tls.server_hostname = tls.server_hostname or (sock._connection and sock._connection.host) or None
    vars(sock).update({name: getattr(tls, name) for name in dir(tls) if not name.startswith("_")})
    vars(sock).update(read=sock.recv, write=sock.send)
    return sock


def wrap_bio(
    context: Any,
    incoming: Any,
    outgoing: Any,
    server_side: bool = False,
    server_hostname: str | bytes | None = None,
    session: object = None,
) -> Session:
    if server_side:
        raise not_http("listen", "a TLS server")
    return _MemorySession(context, server_hostname, incoming, outgoing)


def load_cert_chain(*_: object, **__: object) -> NoReturn:
    raise unsupported_option(
        "client certificates are not supported; authenticate with a header, or call the service through a gateway "
        "that presents the certificate"
    )
