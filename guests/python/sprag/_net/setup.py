"""Puts the network layer in place of the standard library's functions."""

import _socket
import functools
import importlib
import inspect
import logging
import select
import socket
import sys
from collections.abc import Callable
from contextlib import suppress
from typing import Any

# `outcome` and `transport` are imported on first use, which must not compile them for every message.
from . import clients, outcome, sockets, tls, traffic, transport  # noqa: F401


def divert(owner: object, name: str, replacement: Callable[..., Any]) -> None:
    """Calls the replacement during a run, and the original otherwise. Skips functions that the platform lacks."""
    if (original := getattr(owner, name, None)) is None:
        return

    @functools.wraps(original)
    def dispatch(*arguments: Any, **options: Any) -> Any:
        return (replacement if traffic.current() else original)(*arguments, **options)

    # Like a built-in function, a static method does not bind `self` when a class keeps it as an attribute.
    setattr(owner, name, staticmethod(dispatch) if inspect.isbuiltin(original) else dispatch)


def divert_sockets() -> None:
    divert(socket.socket, "__new__", sockets.create)
    divert(_socket, "getaddrinfo", sockets.getaddrinfo)
    divert(socket, "gethostbyname", sockets.gethostbyname)
    divert(socket, "gethostbyname_ex", sockets.gethostbyname_ex)
    for name in ("gethostbyaddr", "getnameinfo"):
        divert(socket, name, sockets.refuse_lookup)
    divert(select, "select", sockets.select)
    divert(select, "poll", sockets.Poll)


def silence_request_logs() -> None:
    """httpx logs whole URLs at INFO, which a handler logs by default and a Python program does not."""
    if (logger := logging.getLogger("httpx")).level == logging.NOTSET:
        logger.setLevel(logging.WARNING)


def divert_tls(context_class: Any) -> None:
    context_class.load_verify_locations = tls.noting_bundles(context_class.load_verify_locations)
    divert(context_class, "wrap_socket", tls.wrap_socket)
    divert(context_class, "wrap_bio", tls.wrap_bio)
    divert(context_class, "load_cert_chain", tls.load_cert_chain)


def install_in_component() -> None:
    """`sprag build` calls this before it imports the handler."""
    from . import openssl

    sys.modules["_ssl"] = openssl
    # CPython omits this constant of WASI, and with it classes such as `socketserver.UnixStreamServer`.
    vars(socket)["AF_UNIX"] = 3
    divert_sockets()
    silence_request_logs()
    # Top-level code has no real sockets either.
    traffic.Traffic().__enter__()


def preload() -> None:
    """`sprag build` calls this after it has imported the handler."""
    # `WitWorld` warms up the clients if this module is loaded, which it is only in a build.
    importlib.import_module(".warm_up", __package__)
    for library, modules in clients.LAZY_IMPORTS.items():
        for module in modules.split() if library in sys.modules else ():
            # A missing module is reported if the library needs it.
            with suppress(ImportError):
                importlib.import_module(module)
