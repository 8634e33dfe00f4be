"""Files, ports and processes that last for the whole run."""

import atexit
import socket
import tempfile
from contextlib import ExitStack
from pathlib import Path

AT_EXIT = ExitStack()
SCRATCH = Path(AT_EXIT.enter_context(tempfile.TemporaryDirectory(prefix="sprag-services-")))
atexit.register(AT_EXIT.close)


def reserve_port() -> int:
    """Keeps a port from other users. A server can still bind it, because this socket never listens."""
    reservation = AT_EXIT.enter_context(socket.socket())
    reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    reservation.bind(("127.0.0.1", 0))
    return int(reservation.getsockname()[1])


def is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0
