"""The event loop of a handler. The standard one needs real sockets, which a handler does not have."""

import asyncio
import socket
import subprocess
import time
from collections.abc import Callable
from importlib import import_module
from typing import Any, NoReturn

# Marks a loop of its own as running when it is imported, so that has to happen before `install`.
import componentize_py_async_support  # noqa: F401

from . import _places


class Loop(asyncio.BaseEventLoop):
    """An event loop that waits for timers and HTTP responses. Other host calls block.

    Its methods import `_net` late, because that needs the SDK's main module, which imports this one."""

    def __init__(self) -> None:
        super().__init__()
        self._selector = self
        self._connections: list[Any] = []
        #: Gets the timeout when no request is pending, and returns whether it has made a task ready.
        self.on_idle: Callable[[float | None], bool] | None = None

    def has_requests(self) -> bool:
        return any(transport.is_waiting for transport in self._connections)

    def describe_tasks(self) -> str:
        return ", ".join(sorted({_places.describe_task(task) for task in asyncio.all_tasks(self)}))

    def select(self, timeout: float | None) -> None:
        waiting = [transport for transport in self._connections if transport.is_waiting]
        if not waiting and self.on_idle and self.on_idle(timeout):
            return
        if any([transport.poll() for transport in waiting]) or timeout == 0:
            return
        if waiting:
            from ._net.transport import wait_for_any

            wait_for_any(waiting, timeout)
        elif timeout is None:
            places = self.describe_tasks()
            text = "deadlock: the handler awaits a future that nothing can resolve, as no request or timer is pending"
            raise RuntimeError(f"{text} (at {places})" if places else text)
        else:
            time.sleep(timeout)

    async def getaddrinfo(self, host: Any, port: Any, **options: Any) -> Any:
        return socket.getaddrinfo(host, port, **options)

    async def sock_connect(self, sock: socket.socket, address: Any) -> None:
        sock.connect(address)

    async def create_connection(  # type: ignore[override]
        self,
        protocol_factory: Callable[[], Any],
        host: str | None = None,
        port: int | None = None,
        *,
        ssl: Any = None,
        sock: Any = None,
        local_addr: Any = None,
        server_hostname: str | None = None,
        **_: object,
    ) -> tuple[asyncio.Transport, Any]:
        from ._net.transport import Transport

        if sock is None:
            sock = socket.socket()
            if local_addr:
                sock.bind(local_addr)
            sock.connect((host, port))
        protocol = protocol_factory()
        transport = Transport(self, sock, protocol)
        if ssl:
            context = import_module("ssl").create_default_context() if ssl is True else ssl
            transport.start_tls(context, server_hostname or host)
        self._connections.append(transport)
        protocol.connection_made(transport)
        return transport, protocol

    async def start_tls(self, transport: Any, protocol: Any, sslcontext: Any, **options: Any) -> Any:
        transport.start_tls(sslcontext, options.get("server_hostname"))
        transport.set_protocol(protocol)
        return transport

    def _refuse_socket(self, *_: object, **__: object) -> NoReturn:
        from ._net.errors import not_http

        raise not_http("socket", "this socket operation of asyncio")

    add_reader = add_writer = sock_recv = sock_recv_into = sock_sendall = sock_sendto = _refuse_socket

    def _refuse_server(self, *_: object, **__: object) -> NoReturn:
        from ._net.errors import not_http

        raise not_http("listen", "listening")

    create_server = create_unix_server = _refuse_server

    async def create_unix_connection(self, _factory: object, path: Any = None, **_: object) -> NoReturn:  # type: ignore[override]
        from ._net.errors import not_http, socket_name

        raise not_http(socket_name(path), "a Unix socket")

    async def create_datagram_endpoint(  # type: ignore[override]
        self, _factory: object, local_addr: Any = None, remote_addr: Any = None, **_: object
    ) -> NoReturn:
        from ._net.errors import not_http, socket_name

        raise not_http(socket_name(remote_addr), "UDP")

    async def _make_subprocess_transport(self, _protocol: object, arguments: Any, *_: object, **__: object) -> None:
        """Fails with the message of `subprocess`."""
        subprocess.Popen(arguments)

    async def shutdown_default_executor(self, timeout: float | None = None) -> None:
        """A thread pool runs each task when it is submitted, so there are no workers to wait for."""

    def _process_events(self, events: object) -> None:
        """`select` has already passed them on."""

    def _write_to_self(self) -> None:
        """There is no other thread that could wake the loop."""


def install() -> None:
    asyncio._set_running_loop(None)
    asyncio.new_event_loop = asyncio.events.new_event_loop = Loop  # type: ignore[assignment]
