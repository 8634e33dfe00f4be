"""Gives a run in a unit test the limits of a component: no real sockets, threads or processes."""

import _thread
import asyncio
import contextvars
import errno
import socket
import ssl
import sys
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager, suppress
from types import FrameType
from typing import Any, NoReturn
from urllib.parse import urlsplit
from urllib.request import getproxies

from .. import _refusals
from .._asyncio import Loop
from .._db import imports
from .._db.libpq_functions import NO_NETWORK
from .._net import traffic
from .._net.connection import ambient_proxies
from .._net.errors import ONLY_HTTP, not_http, refuse_datagram, socket_name
from .._net.setup import divert, divert_sockets, divert_tls, silence_request_logs
from ._run import active

_PROCESS_EVENTS = {"subprocess.Popen", "os.system", "os.exec", "os.fork", "os.forkpty", "os.posix_spawn", "os.spawn"}
_THREAD_EVENTS = {"_thread.start_new_thread", "_thread.start_joinable_thread"}
#: Packages that open sockets in machine code, where Python cannot intercept them. `sprag build` rejects them.
_NATIVE_CLIENTS = {
    *("psycopg2", "MySQLdb", "mariadb", "pymssql", "pyodbc", "oracledb", "asyncpg"),
    *("confluent_kafka", "curl_cffi", "grpc", "pycurl", "uvloop", "zmq"),
}


class NativeClientError(BaseException):
    """Not an `Exception`, because raising it removes the profiler, and a retry would then reach the network."""


def install() -> None:
    """Code outside a run keeps its sockets, threads and processes."""
    silence_request_logs()
    for proxy in filter(None, map(getproxies().get, ("http", "https", "all"))):
        # No client can use a proxy whose address is invalid.
        with suppress(ValueError):
            url = urlsplit(proxy if "://" in proxy else f"//{proxy}")
            ambient_proxies.add((url.hostname, url.port or 80))
    divert_sockets()
    divert_tls(ssl.SSLContext)
    for name in ("send", "sendall", "sendfile"):
        divert(socket.socket, name, _refuse_real_socket)
    for name in ("send", "write"):
        divert(ssl.SSLSocket, name, _refuse_real_socket)
    for module in (asyncio, asyncio.events):
        divert(module, "new_event_loop", Loop)
    divert(threading.Thread, "start", _refuse_thread)
    divert(_thread, "start_new_thread", _refuse_thread)
    divert(ThreadPoolExecutor, "submit", _run_at_once)
    if processes := sys.modules.get("_posixsubprocess"):
        # `multiprocessing` calls this directly, without an audit event.
        divert(processes, "fork_exec", _refuse_process)
    sys.addaudithook(_audit)
    imports.disable_psycopg_speedups()
    imports.add_hooks({"psycopg": _divert_psycopg})
    if psycopg := sys.modules.get("psycopg"):
        _divert_psycopg(psycopg, lambda: None)


def _divert_psycopg(psycopg: Any, execute: Callable[[], None]) -> None:
    """A run can use psycopg only through `sprag.dbapi`, whose connections call neither method."""
    execute()
    for connection in (psycopg.Connection, psycopg.AsyncConnection):
        divert(connection, "_get_connection_params", _refuse_psycopg)
        divert(connection, "wait", _refuse_psycopg)


def _refuse_psycopg(*_: object, **__: object) -> NoReturn:
    raise RuntimeError(NO_NETWORK)


@contextmanager
def refusing_native_clients() -> Iterator[None]:
    """Watches a run's calls only if such a package is loaded, because a profiler slows every call."""
    profiler = sys.getprofile()
    if not _NATIVE_CLIENTS.isdisjoint(sys.modules):
        sys.setprofile(_check_call)
    try:
        yield
    finally:
        if sys.getprofile() is not profiler:
            sys.setprofile(profiler)


def _check_call(frame: FrameType, event: str, function: Any) -> None:
    if event == "call":
        _check_module(frame.f_globals.get("__name__"))
    elif event == "c_call":
        _check_module(function.__module__ or type(function.__self__).__module__)


def _check_module(module: object) -> None:
    if (package := str(module).partition(".")[0]) in _NATIVE_CLIENTS and traffic.current():
        raise NativeClientError(f"the package {package} is not supported: {ONLY_HTTP}")


def _refuse_real_socket(sock: socket.socket, *_: object, **__: object) -> NoReturn:
    _refuse_address(sock, None, "using a socket that was opened outside the run")


def _refuse_address(sock: Any, address: object, subject: str) -> NoReturn:
    """Names the refusal as a component does, where a socket of top-level code is virtual too."""
    with suppress(OSError):
        address = address or sock.getpeername()
    if sock.type == socket.SOCK_DGRAM:
        refuse_datagram(address)
    raise not_http(socket_name(address), subject)


def _refuse_thread(*_: object) -> NoReturn:
    advice = "Call the function directly, or use asyncio or concurrent.futures.ThreadPoolExecutor."
    text = f"threading.Thread.start is not available in a Sprag handler. {advice}"
    raise RuntimeError(_refusals.report("thread", text))


def _refuse_process(*_: object) -> NoReturn:
    advice = "Do the work in the handler, or call a service with sprag.http."
    text = f"subprocess is not available in a Sprag handler. {advice}"
    raise OSError(errno.ENOTSUP, _refusals.report("subprocess", text))


def _run_at_once(pool: Any, function: Callable[..., object], /, *args: object, **options: object) -> Future[object]:
    """Runs a pool's task in the run's own thread, without the submitter's event loop and context variables."""
    if pool._shutdown:
        raise RuntimeError("cannot schedule new futures after shutdown")
    future: Future[object] = Future()
    loop = asyncio._get_running_loop()
    asyncio._set_running_loop(None)
    try:
        if not hasattr(pool, "_sprag_context"):
            pool._sprag_context = contextvars.Context()
            if sys.version_info >= (3, 14):
                pool._sprag_context.run(pool._create_worker_context().initialize)
            elif pool._initializer:
                pool._sprag_context.run(pool._initializer, *pool._initargs)
        context = pool._sprag_context.copy()
        context.run(active.set, active.get())
        future.set_result(context.run(function, *args, **options))
    except BaseException as error:
        future.set_exception(error)
    finally:
        asyncio._set_running_loop(loop)
    return future


def _audit(event: str, arguments: tuple[object, ...]) -> None:
    """Catches the calls that bypass the diverted functions, such as those through `_socket` or an imported name."""
    if event == "import":
        _check_module(arguments[0])
    elif event.startswith(("socket.", "subprocess.", "os.", "_thread.")) and traffic.current():
        if event in _THREAD_EVENTS:
            _refuse_thread()
        if event in _PROCESS_EVENTS:
            _refuse_process()
        if event in ("socket.connect", "socket.sendto", "socket.sendmsg"):
            _refuse_address(arguments[0], arguments[1], event)
        if event.startswith("socket.") and event not in ("socket.gethostname", "socket.getservbyname"):
            raise not_http("socket", event)
