"""The asyncio transport of a virtual socket."""

import asyncio
import sys
from typing import Any

from .exchange import wait
from .sockets import VirtualSocket
from .tls import Session


class Transport(asyncio.Transport):
    def __init__(self, loop: asyncio.AbstractEventLoop, sock: VirtualSocket, protocol: Any) -> None:
        self._info: dict[str, Any] = {"socket": sock, "peername": sock.getpeername(), "sockname": sock.getsockname()}
        super().__init__(self._info)
        self._loop, self._socket, self._protocol = loop, sock, protocol
        self._is_closing = self._is_paused = self._has_ended = False
        self._reader: Any = None

    def start_tls(self, context: Any, server_name: str | None) -> None:
        session = Session(context, server_name)
        self._socket.start_tls(session.server_hostname, session.verifies)
        self._info.update(sslcontext=context, ssl_object=session)

    @property
    def is_waiting(self) -> bool:
        """Whether the event loop must poll it."""
        connection = self._socket.connection
        is_reading = self.is_reading() and not self._has_ended and connection.has_output
        return is_reading or connection.has_unsent_request

    def poll(self) -> bool:
        """Passes what has arrived to the protocol. Returns whether anything had."""
        try:
            data = self._socket.connection.receive(None, is_blocking=False)
            if data:
                self._deliver(data)
            elif data is not None:
                self._has_ended = True
                if not self._protocol.eof_received():
                    self.close()
        except Exception as error:
            self._fail(error)
            return True
        return data is not None

    def _deliver(self, data: bytes) -> None:
        if not isinstance(self._protocol, asyncio.BufferedProtocol):
            return self._protocol.data_received(data)
        while data:
            buffer = memoryview(self._protocol.get_buffer(len(data)))
            size = min(len(buffer), len(data))
            buffer[:size], data = data[:size], data[size:]
            self._protocol.buffer_updated(size)

    def _fail(self, error: Exception) -> None:
        # anyio and aiohttp report any error of `connection_lost` as a broken read, which hides its type and message.
        package = type(self._protocol).__module__.partition(".")[0]
        waiter = getattr(self._reader, "_fut_waiter", None)
        if package == "anyio" and waiter and not waiter.done():
            # The host's own deadline, or a stub. Over TLS, anyio would turn this `OSError` into a broken read too.
            if isinstance(error, TimeoutError) and (httpcore := sys.modules.get("httpcore")):
                error = httpcore.ReadTimeout(error)
            waiter.set_exception(error)
        elif package == "aiohttp":
            self._protocol.set_exception(error)
            return self.close()
        self._close(error)

    def write(self, data: Any) -> None:
        if not self._is_closing and not self._socket.connection.is_closed:
            self._socket.sendall(data)

    def can_write_eof(self) -> bool:
        return True

    def write_eof(self) -> None:
        """The end of a request follows from its headers."""

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        """Writes never wait."""

    def get_write_buffer_limits(self) -> tuple[int, int]:
        return 0, 0

    def get_write_buffer_size(self) -> int:
        return 0

    def is_reading(self) -> bool:
        return not self._is_paused and not self._is_closing

    def pause_reading(self) -> None:
        self._is_paused = True

    def resume_reading(self) -> None:
        self._is_paused, self._reader = False, asyncio.current_task(self._loop)

    def get_protocol(self) -> Any:
        return self._protocol

    def set_protocol(self, protocol: Any) -> None:
        self._protocol = protocol

    def is_closing(self) -> bool:
        return self._is_closing

    def close(self) -> None:
        self._close(None)

    abort = close

    def _close(self, error: Exception | None) -> None:
        if not self._is_closing:
            self._is_closing = True
            if not self._loop.is_closed():
                self._loop.call_soon(self._protocol.connection_lost, error)
            self._socket.close()


def wait_for_any(transports: list[Transport], timeout: float | None) -> None:
    """Waits until one of these transports, which have just been polled, has something to pass on."""
    requests = [transport._socket.connection.sent[-1] for transport in transports if transport.is_waiting]
    if requests and all(request.is_open and not request.part for request in requests):
        wait(requests, timeout)
