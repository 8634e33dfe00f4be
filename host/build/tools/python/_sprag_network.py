"""Starts the SDK's network layer before the handler is imported, because libraries look for `ssl` on import."""

import _socket
import importlib
import importlib.util
from collections.abc import Callable
from typing import NoReturn


def install() -> Callable[[], None]:
    """Returns the function to call after the handler's imports."""
    if importlib.util.find_spec("sprag"):
        setup = importlib.import_module("sprag._net.setup")
        setup.install_in_component()
        return setup.preload
    _socket.getaddrinfo = _refuse_lookup
    return lambda: None


def _refuse_lookup(*_: object, **__: object) -> NoReturn:
    # The interpreter raises the same type, without naming the cause.
    raise _socket.gaierror(_socket.EAI_FAIL, "HTTP libraries need Sprag's SDK, which this handler does not have")
