"""The errors for network features that the host does not offer. Creating one reports the refusal."""

import os
from typing import Any, NoReturn

from .. import Failure, _refusals, failed

CA_FILES = "add the server's CA certificate to `ca_files` in the handler's section of sprag.toml"
ONLY_HTTP = (
    "a handler's sockets carry only HTTP/1.1 requests. Use sprag.sql for a database, sprag.state for a cache, "
    "sprag.publish for messages, and an HTTP API for mail and other services"
)


class Unsupported(Failure):
    """Not an `OSError`, which libraries would retry and report as an outage."""

    def __init__(self, text: str) -> None:
        super().__init__(failed("http-unsupported", text).failure, text)


class SocketError(Unsupported, OSError):
    """Clients for metrics and caches catch an `OSError` and continue, which `ignore_refusals` needs."""


def socket_name(address: Any) -> str:
    """The name of the refusal for an address in any form that a socket accepts."""
    if isinstance(address, tuple):
        host = os.fsdecode(address[0])
        return f"socket:[{host}]:{address[1]}" if ":" in host else f"socket:{host}:{address[1]}"
    return f"socket:{os.fsdecode(address)}" if address else "socket"


def not_http(name: str, subject: str, place: str | None = None) -> Unsupported:
    # Where the refusal does not fail the run, a client that caught an `OSError` would hide it.
    cls = SocketError if _refusals.is_enforced() else Unsupported
    return cls(_refusals.report(name, f"{subject} is not supported: {ONLY_HTTP}", place))


def refuse_datagram(address: Any) -> NoReturn:
    name = socket_name(address)
    text = f"sending a UDP datagram to {name.removeprefix('socket:')} is not supported: {ONLY_HTTP}"
    raise SocketError(_refusals.report(name, text))


def unsupported_option(text: str) -> Unsupported:
    return Unsupported(_refusals.report("http-option", text))
