"""A TCP relay that can cut or stall the network between two processes, and can show the bytes to an observer."""

import socket
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

Observer = Callable[[bytes], None]


def shut_down(*sockets: socket.socket) -> None:
    for it in sockets:
        # It may have been closed already.
        with suppress(OSError):
            it.shutdown(socket.SHUT_RDWR)


class Relay:
    def __init__(self, port: int, observe: Callable[[], tuple[Observer, Observer]] | None = None) -> None:
        """`observe` returns a connection's observers: one for the client's bytes, and one for the server's."""
        self.upstream, self.observe = ("127.0.0.1", port), observe
        self.listener = socket.create_server(("127.0.0.1", 0), backlog=128)
        self.port: int = self.listener.getsockname()[1]
        self.clients: set[socket.socket] = set()
        self.is_cut = False
        self.is_flowing = threading.Event()
        self.is_flowing.set()
        threading.Thread(target=self.accept, daemon=True).start()

    def accept(self) -> None:
        while True:
            threading.Thread(target=self.serve, args=[self.listener.accept()[0]], daemon=True).start()

    def serve(self, client: socket.socket) -> None:
        self.clients.add(client)
        with client, socket.socket() as server:
            if not self.is_cut and server.connect_ex(self.upstream) == 0:
                of_client, of_server = self.observe() if self.observe else (None, None)
                responses = threading.Thread(target=self.copy, args=[server, client, of_server], daemon=True)
                responses.start()
                self.copy(client, server, of_client)
                responses.join()
        self.clients.remove(client)

    def copy(self, source: socket.socket, target: socket.socket, observer: Observer | None) -> None:
        with suppress(OSError):
            target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := source.recv(65536):
                self.is_flowing.wait()
                if observer:
                    observer(data)
                target.sendall(data)
        self.is_flowing.wait()
        shut_down(source, target)

    @contextmanager
    def cut(self) -> Iterator[None]:
        """Ends all connections, and each new one at once."""
        self.is_cut = True
        shut_down(*self.clients.copy())
        try:
            yield
        finally:
            self.is_cut = False

    @contextmanager
    def stall(self) -> Iterator[None]:
        """Delays all bytes. Neither side gets an error."""
        self.is_flowing.clear()
        try:
            yield
        finally:
            self.is_flowing.set()
