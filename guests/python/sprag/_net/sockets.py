"""Replacements for `socket.socket`, name lookups and `select`."""

import errno
import ipaddress
import itertools
import socket
import sys
import time
from typing import Any, NoReturn
from weakref import WeakValueDictionary

from .. import _refusals
from . import clients, traffic
from .connection import Connection
from .errors import Unsupported, not_http, refuse_datagram, socket_name

_POLLIN, _POLLOUT = 1, 4
if sys.platform != "win32":
    from select import POLLIN as _POLLIN
    from select import POLLOUT as _POLLOUT

_FAMILIES = {family.value: family for family in socket.AddressFamily}
_NO_LOOKUPS = "a handler cannot look up names; pass the name to the HTTP client"
# Above any real descriptor, so that a real `poll` reports a socket that outlived its unit test's run as dropped.
_descriptors = itertools.count(1 << 30)
_by_descriptor: "WeakValueDictionary[int, VirtualSocket]" = WeakValueDictionary()


class VirtualSocket(socket.socket):
    """A TCP client socket without a descriptor. It inherits `makefile`, and the `close` that waits for those files."""

    def __init__(self, family: int = -1, type: int = -1, proto: int = -1, fileno: int | None = None) -> None:
        if fileno:
            raise not_http("socket", "a socket for an existing descriptor")
        self._source: Any = None
        self._io_refs, self._closed = 0, False
        self._family = socket.AF_INET if family == -1 else _FAMILIES.get(family, family)
        self._timeout = socket.getdefaulttimeout()
        self._descriptor = next(_descriptors)
        self._connection: Connection | None = None
        self._tls: tuple[str | None, bool] | None = None
        self._received = bytearray()
        _by_descriptor[self._descriptor] = self

    family = property(lambda self: self._family)
    type = property(lambda self: socket.SOCK_STREAM)
    timeout = property(lambda self: self._timeout)

    @property
    def connection(self) -> Connection:
        if self._connection is None:
            raise OSError(errno.ENOTCONN, "Socket is not connected")
        return self._connection

    def connect(self, address: Any) -> None:
        if self._family not in (socket.AF_INET, socket.AF_INET6):
            raise not_http(socket_name(address), "a Unix socket")
        if self._source not in (None, "", "0.0.0.0", "::"):
            raise not_http(socket_name(address), "choosing a source address")
        host = address[0].decode() if isinstance(address[0], bytes) else address[0]
        self._connection = Connection(host.encode("idna").decode(), int(address[1]), self._timeout)
        if self._tls:
            self._connection.start_tls(*self._tls)
        if run := traffic.current():
            run.connections.append(self._connection)

    def connect_ex(self, address: Any) -> int:
        self.connect(address)
        return 0

    def start_tls(self, server_name: str | None, verifies: bool) -> None:
        self._tls = (server_name, verifies)
        if self._connection:
            self._connection.start_tls(server_name, verifies)

    def send(self, data: Any, flags: int = 0) -> int:
        if self.connection.is_closed:
            raise BrokenPipeError(errno.EPIPE, "Broken pipe")
        data = bytes(data)
        self.connection.send(data)
        return len(data)

    def sendall(self, data: Any, flags: int = 0) -> None:
        self.send(data)

    def recv(self, size: int, flags: int = 0) -> bytes:
        if not self._received:
            received = self.connection.receive(self._timeout, is_blocking=self._timeout != 0)
            if received is None:
                raise BlockingIOError(errno.EAGAIN, "Resource temporarily unavailable")
            self._received += received
        data = bytes(self._received[:size])
        if not flags & socket.MSG_PEEK:
            del self._received[:size]
        return data

    def recv_into(self, buffer: Any, nbytes: int = 0, flags: int = 0) -> int:
        view = memoryview(buffer).cast("B")
        data = self.recv(nbytes or len(view), flags)
        view[: len(data)] = data
        return len(data)

    def is_readable(self) -> bool:
        return bool(self._received) or self.connection.has_output

    def fileno(self) -> int:
        return self._descriptor

    def _real_close(self) -> None:
        _by_descriptor.pop(self._descriptor, None)
        self._descriptor = -1
        if self._connection:
            self._connection.close()

    def gettimeout(self) -> float | None:
        return self._timeout

    def settimeout(self, timeout: float | None) -> None:
        self._timeout = timeout

    def getblocking(self) -> bool:
        return self._timeout != 0

    def setblocking(self, flag: bool) -> None:
        self._timeout = None if flag else 0

    def getpeername(self) -> tuple[str, int]:
        return self.connection.host, self.connection.port

    def getsockname(self) -> tuple[str, int]:
        return "0.0.0.0", 0

    def getsockopt(self, level: int, option: int, *_: object) -> Any:
        return socket.SOCK_STREAM if (level, option) == (socket.SOL_SOCKET, socket.SO_TYPE) else 0

    def setsockopt(self, *_: object) -> None:
        """Options tune a connection, which the host owns."""

    def shutdown(self, how: int) -> None:
        """The end of a request follows from its headers."""

    def bind(self, address: Any) -> None:
        """Libraries bind to port 0 to test for IPv6, which has no effect until the socket listens or connects."""
        if not isinstance(address, tuple) or address[1] != 0:
            self.listen()
        self._source = address[0]

    def listen(self, *_: object) -> NoReturn:
        raise not_http("listen", "listening")

    accept = listen  # type: ignore[assignment]


class DatagramSocket(VirtualSocket):
    """A UDP or raw socket. Clients create theirs in advance, so only sending and receiving are refused."""

    def __init__(self, family: int = -1, type: int = -1, proto: int = -1, fileno: int | None = None) -> None:
        super().__init__(family, type, proto, fileno)
        self._type = type
        self._peer: Any = None

    type = property(lambda self: self._type)

    def connect(self, address: Any) -> None:
        self._peer = address

    def getsockname(self) -> NoReturn:
        """Programs connect such a socket to find the machine's address, and have a fallback."""
        raise OSError(errno.ENETUNREACH, "a handler has no network address")

    def send(self, *_: object) -> NoReturn:  # type: ignore[override]
        self.sendto(self._peer)

    def sendto(self, *arguments: object) -> NoReturn:  # type: ignore[override]
        refuse_datagram(arguments[-1])

    def sendmsg(self, _buffers: Any, _data: Any = (), _flags: int = 0, address: Any = None) -> NoReturn:  # type: ignore[override]
        self.sendto(address or self._peer)

    recv = recv_into = recvfrom = recvfrom_into = VirtualSocket.listen  # type: ignore[assignment]


def create(cls: type, family: int = -1, type: int = -1, *_: object, **__: object) -> VirtualSocket:
    """Replaces `socket.socket.__new__`, which also reaches the modules that have imported the class by name."""
    if cls is not socket.socket:
        raise not_http("socket", f"the socket class {cls.__module__}.{cls.__name__}")
    return socket.SocketType.__new__(VirtualSocket if type in (-1, socket.SOCK_STREAM) else DatagramSocket)


def _is_address(host: object) -> bool:
    try:
        ipaddress.ip_address(str(host))
    except ValueError:
        return False
    return True


def getaddrinfo(host: Any, port: Any, family: int = 0, type: int = 0, *_: object, **__: object) -> list[Any]:
    """Returns the name in place of an address, because the host checks grants by name and then resolves it."""
    host = host.decode() if isinstance(host, bytes) else host
    if host is None:
        host = "0.0.0.0"
    is_datagram = type == socket.SOCK_DGRAM
    is_for_connect = sys._getframe(3).f_code is socket.create_connection.__code__ or clients.is_http_library_calling()
    if not (is_datagram or is_for_connect or _is_address(host)):
        if port:
            raise not_http(socket_name((host, port)), f"connecting to {host}:{port} through socket.getaddrinfo")
        raise Unsupported(_report_lookup(host))
    port = int({"http": 80, "https": 443}.get(port, port) or 0)
    family, address = (socket.AF_INET6, (host, port, 0, 0)) if ":" in host else (socket.AF_INET, (host, port))
    if is_datagram:
        return [(family, socket.SOCK_DGRAM, socket.IPPROTO_UDP, "", address)]
    return [(family, socket.SOCK_STREAM, socket.IPPROTO_TCP, "", address)]


def gethostbyname(host: str) -> str:
    return host if _is_address(host) else gethostbyname_ex(host)


def gethostbyname_ex(host: str) -> NoReturn:
    raise socket.gaierror(socket.EAI_FAIL, _report_lookup(host))


def _report_lookup(host: str) -> str:
    text = f"{host}: {_NO_LOOKUPS}"
    # Programs look up their own machine to describe it, as smtplib and loggers do.
    return text if host in ("", "localhost", socket.gethostname()) else _refusals.report(f"dns:{host}", text)


def refuse_lookup(*_: object) -> NoReturn:
    # An OSError, because callers such as `socket.getfqdn` have a fallback.
    raise socket.gaierror(socket.EAI_FAIL, _NO_LOOKUPS)


def _is_readable(file: Any) -> bool:
    """A real socket counts as readable, which makes a connection pool drop it."""
    found = _by_descriptor.get(file if isinstance(file, int) else file.fileno())
    return found is None or found.is_readable()


def select(readers: Any, writers: Any, _errors: Any, timeout: float | None = None) -> tuple[list[Any], ...]:
    readable, writable = [file for file in readers if _is_readable(file)], list(writers)
    if not readable and not writable:
        if timeout is None:
            raise not_http("socket", "waiting on a socket without a request")
        # Even a sleep of zero is a host call that waits for the timer's next tick.
        if timeout != 0:
            time.sleep(timeout)
    return readable, writable, []


class Poll:
    def __init__(self) -> None:
        self._masks: dict[int, int] = {}

    def register(self, file: Any, mask: int = _POLLIN | _POLLOUT) -> None:
        self._masks[file if isinstance(file, int) else file.fileno()] = mask

    modify = register

    def unregister(self, file: Any) -> None:
        del self._masks[file if isinstance(file, int) else file.fileno()]

    def poll(self, timeout: float | None = None) -> list[tuple[int, int]]:
        readers, writers = ([it for it, mask in self._masks.items() if mask & event] for event in (_POLLIN, _POLLOUT))
        readable, writable, _ = select(readers, writers, [], None if timeout is None or timeout < 0 else timeout / 1000)
        return [(it, _POLLIN * (it in readable) | _POLLOUT * (it in writable)) for it in {*readable, *writable}]
