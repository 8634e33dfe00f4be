"""Creates the default HTTP clients, and checks those that the application passes."""

import socket
import threading
import time
from collections.abc import Callable
from concurrent.futures import FIRST_COMPLETED, Future, wait
from functools import partial
from typing import Any, TypeVar

import httpcore
import httpx

# A waiting call occupies a connection, so a pool limit would delay other operations behind it.
LIMITS = httpx.Limits(max_connections=None, max_keepalive_connections=100)
# The Connection Attempt Delay of RFC 8305, in seconds.
STAGGER = 0.25
PROXY_POOLS = (httpcore.HTTPProxy, httpcore.SOCKSProxy, httpcore.AsyncHTTPProxy, httpcore.AsyncSOCKSProxy)
LOOPBACK = ("localhost", "127.0.0.1", "::1")

Client = TypeVar("Client", httpx.Client, httpx.AsyncClient)


def create_client(url: str) -> httpx.Client:
    client = create(httpx.Client, httpx.HTTPTransport, url)
    # httpx has no argument for httpcore's network backend.
    transport: Any = client._transport_for_url(httpx.URL(url))
    transport._pool._network_backend = StaggeredBackend()
    return client


def create_async_client(url: str) -> httpx.AsyncClient:
    """Its backend, AnyIO, staggers connection attempts itself."""
    return create(httpx.AsyncClient, httpx.AsyncHTTPTransport, url)


def create(client: type[Client], transport: Callable[..., Any], url: str) -> Client:
    address = httpx.URL(url)
    # A proxy could read the token of a plain request, and loopback would be the proxy's machine.
    if address.scheme != "https" or address.host in LOOPBACK:
        # With a transport, httpx ignores the proxy variables.
        return client(transport=transport(limits=LIMITS))
    try:
        return client(limits=LIMITS)
    except (httpx.InvalidURL, ValueError):
        # httpx's error can quote the proxy's password.
        raise ValueError(
            "httpx cannot use HTTPS_PROXY, HTTP_PROXY, ALL_PROXY or NO_PROXY; write a proxy as "
            "http://[USER:PASSWORD@]HOST:PORT with a percent-encoded password, and list only names and addresses "
            "in NO_PROXY"
        ) from None


def check_client(http: httpx.Client | httpx.AsyncClient | None, url: str) -> None:
    # httpx has no public way to ask for a URL's route. A test double may lack these members.
    if url.startswith("http:") and (find_transport := getattr(http, "_transport_for_url", None)):
        if isinstance(getattr(find_transport(httpx.URL(url)), "_pool", None), PROXY_POOLS):
            raise ValueError(
                f"`http` would show the token for {url} to a proxy; use https, or create `http` without a proxy "
                "and with trust_env=False"
            )


class StaggeredBackend(httpcore.SyncBackend):
    """Races a name's addresses. The standard backend would spend the whole timeout on one that is silent."""

    def connect_tcp(
        self, host: str, port: int, timeout: float | None = None, *arguments: Any, **options: Any
    ) -> httpcore.NetworkStream:
        deadline = None if timeout is None else time.monotonic() + timeout
        try:
            found = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)
        except OSError as error:
            raise httpcore.ConnectError(str(error)) from error
        addresses = list(dict.fromkeys(str(address[0]) for *_, address in found))
        connect = super().connect_tcp
        if len(addresses) == 1:
            return connect(addresses[0], port, timeout, *arguments, **options)

        attempts: list[Future[httpcore.NetworkStream]] = []
        winner = None
        try:
            while winner is None:
                if addresses:
                    remaining = None if deadline is None else max(0.001, deadline - time.monotonic())
                    attempts.append(start(partial(connect, addresses.pop(0), port, remaining, *arguments, **options)))
                running = [attempt for attempt in attempts if not has_failed(attempt)]
                if not running and not addresses:
                    return attempts[-1].result()
                done = wait(running, STAGGER if addresses else None, FIRST_COMPLETED).done
                winner = next((attempt for attempt in done if not has_failed(attempt)), None)
            return winner.result()
        finally:
            for attempt in attempts:
                if attempt is not winner:
                    attempt.add_done_callback(close_stream)


def start(connect: partial[httpcore.NetworkStream]) -> Future[httpcore.NetworkStream]:
    """Uses a daemon thread, because an executor would delay the program's exit until a silent address times out."""
    attempt: Future[httpcore.NetworkStream] = Future()

    def run() -> None:
        try:
            attempt.set_result(connect())
        except Exception as error:
            attempt.set_exception(error)

    threading.Thread(target=run, daemon=True).start()
    return attempt


def has_failed(attempt: Future[httpcore.NetworkStream]) -> bool:
    return attempt.done() and attempt.exception() is not None


def close_stream(attempt: Future[httpcore.NetworkStream]) -> None:
    if not has_failed(attempt):
        attempt.result().close()
