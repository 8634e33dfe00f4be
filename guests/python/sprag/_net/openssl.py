"""Stands in for the C module `_ssl` in a component, so that the standard `ssl` module can be imported.

A context only keeps its settings. The host performs TLS, and `tls` decides whether it can honour them.
"""

import os
from pathlib import Path
from typing import Any

from .setup import divert_tls

# urllib3 warns unless this starts with "OpenSSL" and is at least 1.1.1.
OPENSSL_VERSION = "OpenSSL 3.0.0 (interface only; the Sprag host performs TLS)"
OPENSSL_VERSION_INFO = _OPENSSL_API_VERSION = (3, 0, 0, 0, 0)
OPENSSL_VERSION_NUMBER = 0x30000000
_DEFAULT_CIPHERS = "DEFAULT"

HAS_ALPN = HAS_ECDH = HAS_SNI = HAS_TLSv1_2 = HAS_TLSv1_3 = True
HAS_NPN = HAS_PHA = HAS_PSK = HAS_SSLv2 = HAS_SSLv3 = HAS_TLSv1 = HAS_TLSv1_1 = HAS_TLS_UNIQUE = False
CERT_NONE, CERT_OPTIONAL, CERT_REQUIRED = range(3)
PROTOCOL_TLS, PROTOCOL_TLSv1, PROTOCOL_TLSv1_1, PROTOCOL_TLSv1_2 = range(2, 6)
PROTOCOL_TLS_CLIENT, PROTOCOL_TLS_SERVER = 16, 17
PROTO_MINIMUM_SUPPORTED, PROTO_MAXIMUM_SUPPORTED = -2, -1
PROTO_SSLv3, PROTO_TLSv1, PROTO_TLSv1_1, PROTO_TLSv1_2, PROTO_TLSv1_3 = range(0x300, 0x305)
SSL_ERROR_SSL, SSL_ERROR_WANT_READ, SSL_ERROR_WANT_WRITE, SSL_ERROR_WANT_X509_LOOKUP, SSL_ERROR_SYSCALL = range(1, 6)
SSL_ERROR_ZERO_RETURN, SSL_ERROR_WANT_CONNECT, SSL_ERROR_EOF = range(6, 9)
VERIFY_DEFAULT, VERIFY_CRL_CHECK_LEAF, VERIFY_CRL_CHECK_CHAIN, VERIFY_X509_STRICT = 0, 0x4, 0xC, 0x20
VERIFY_X509_TRUSTED_FIRST, VERIFY_X509_PARTIAL_CHAIN = 0x8000, 0x80000
OP_ALL, OP_LEGACY_SERVER_CONNECT, OP_IGNORE_UNEXPECTED_EOF, OP_NO_TICKET = 0x80000050, 0x4, 0x80, 0x4000
OP_NO_COMPRESSION, OP_CIPHER_SERVER_PREFERENCE, OP_NO_RENEGOTIATION = 0x20000, 0x400000, 0x40000000
OP_NO_SSLv2 = OP_SINGLE_DH_USE = OP_SINGLE_ECDH_USE = 0
OP_NO_SSLv3, OP_NO_TLSv1, OP_NO_TLSv1_2, OP_NO_TLSv1_1, OP_NO_TLSv1_3 = (1 << bit for bit in range(25, 30))
ALERT_DESCRIPTION_HANDSHAKE_FAILURE = 40
HOSTFLAG_NEVER_CHECK_SUBJECT = 0x20

RAND_bytes = os.urandom

_PURPOSES = {
    "1.3.6.1.5.5.7.3.1": (129, "serverAuth", "TLS Web Server Authentication"),
    "1.3.6.1.5.5.7.3.2": (130, "clientAuth", "TLS Web Client Authentication"),
}


class SSLError(OSError):
    __module__ = "ssl"
    library = reason = None

    def __str__(self) -> str:
        return self.strerror or super().__str__()


def _define_error(name: str, *bases: type) -> type:
    return type(name, (SSLError, *bases), {"__module__": "ssl"})


SSLCertVerificationError = _define_error("SSLCertVerificationError", ValueError)
SSLEOFError = _define_error("SSLEOFError")
SSLSyscallError = _define_error("SSLSyscallError")
SSLWantReadError = _define_error("SSLWantReadError")
SSLWantWriteError = _define_error("SSLWantWriteError")
SSLZeroReturnError = _define_error("SSLZeroReturnError")


class SSLSession:
    """Sessions are never resumed."""


class MemoryBIO:
    def __init__(self) -> None:
        self._data, self._has_ended = bytearray(), False

    pending = property(lambda self: len(self._data))
    eof = property(lambda self: self._has_ended and not self._data)

    def write(self, data: bytes) -> int:
        self._data += data
        return len(data)

    def write_eof(self) -> None:
        self._has_ended = True

    def read(self, size: int = -1) -> bytes:
        data = bytes(self._data if size < 0 else self._data[:size])
        del self._data[: len(data)]
        return data


def _setting(default: object) -> property:
    """A descriptor, because `ssl.SSLContext` calls `__set__` on the attributes of its base class."""
    key = object()
    return property(lambda self: self._settings.get(key, default), lambda self, it: self._settings.update({key: it}))


class _SSLContext:
    protocol = _setting(PROTOCOL_TLS)
    options = _setting(OP_ALL | OP_NO_COMPRESSION | OP_NO_SSLv3)
    minimum_version = _setting(PROTO_TLSv1_2)
    maximum_version = _setting(PROTO_MAXIMUM_SUPPORTED)
    verify_flags = _setting(VERIFY_X509_TRUSTED_FIRST)
    verify_mode = _setting(CERT_NONE)
    check_hostname = _setting(False)
    post_handshake_auth = _setting(False)
    _host_flags = _setting(0)
    _settings: dict[object, object]
    _files: tuple[Path, ...] = ()
    _certificates = 0
    _has_default_roots = False

    def __init_subclass__(cls) -> None:
        # Waiting for the standard module to define `SSLContext` keeps it out of handlers that do not import it.
        if cls.__module__ == "ssl":
            divert_tls(cls)

    def __new__(cls, protocol: int) -> "_SSLContext":
        self: Any = super().__new__(cls)
        self._settings = {}
        _SSLContext.protocol.fset(self, protocol)  # type: ignore[misc]
        if protocol == PROTOCOL_TLS_CLIENT:
            self.verify_mode, self.check_hostname = CERT_REQUIRED, True
        return self

    def set_default_verify_paths(self) -> None:
        self._has_default_roots = True

    def load_verify_locations(self, cafile: Any = None, capath: Any = None, cadata: str | bytes | None = None) -> None:
        if cafile:
            # Only checked here, because libraries load their large bundle for every connection.
            os.stat(cafile)
            self._files += (Path(os.fsdecode(cafile)),)
        if cadata:
            self._certificates += cadata.count("-----BEGIN") if isinstance(cadata, str) else 1
        if capath:
            self._certificates += len(os.listdir(capath))

    def cert_store_stats(self) -> dict[str, int]:
        """Counts nothing with the default roots, as OpenSSL does when it loads them from a directory on demand."""
        in_files = (file.read_bytes().count(b"-----BEGIN") or 1 for file in self._files)
        count = 0 if self._has_default_roots else self._certificates + sum(in_files)
        return {"x509": count, "x509_ca": count, "crl": 0}

    def set_ciphers(self, _choices: object) -> None:
        """The host negotiates TLS 1.2 or 1.3 with its own ciphers, and HTTP/1.1."""

    _set_alpn_protocols = set_ecdh_curve = set_ciphers

    def load_cert_chain(self) -> None:
        """`tls` replaces this."""


def txt2obj(oid: str, name: bool = False) -> tuple[object, ...]:
    return (*_PURPOSES[oid], oid)


def nid2obj(nid: int) -> tuple[object, ...]:
    return next(txt2obj(oid) for oid, purpose in _PURPOSES.items() if purpose[0] == nid)


def get_default_verify_paths() -> tuple[str, ...]:
    return "SSL_CERT_FILE", "", "SSL_CERT_DIR", ""


def RAND_status() -> bool:
    return True


def RAND_add(_data: object, _entropy: float) -> None:
    """The host's generator needs no seed."""
