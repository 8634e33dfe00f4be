"""The server's end of a virtual socket."""

from collections import deque
from collections.abc import Generator
from urllib.parse import urlsplit

from .. import _refusals, _trial
from . import clients
from .errors import not_http, unsupported_option
from .exchange import Request, exchange
from .parser import Message, Parser

#: A TLS client that has only a byte stream starts with this, then `1` if it verifies certificates, and the server name.
TLS_HELLO = b"\x16sprag-tls"

#: The proxies in a unit test's environment. A client created at top level finds them there but not in a component,
#: so requests through them go straight to their destination.
ambient_proxies: set[tuple[str | None, int]] = set()


class Connection:
    def __init__(self, host: str, port: int, timeout: float | None) -> None:
        _trial.check("send a request")
        self._set_peer(host, port)
        self._connect_timeout = timeout
        self._is_ambient_proxy = (host.lower(), port) in ambient_proxies
        #: Whether it was opened outside an HTTP library and is still unused.
        self.is_bare = not clients.is_http_library_calling()
        self.place = _refusals.find_place() if self.is_bare else None
        self.is_closed = False
        self.sent: list[Request] = []
        self._is_tls, self._verifies = False, True
        self._is_tunnel_opening = False
        self._parser = Parser(self.name)
        self._unsent: deque[Request] = deque()
        self._response: Generator[bytes | None, None, bytes] | None = None

    def _set_peer(self, host: str, port: int) -> None:
        self.host, self.port = host, port
        self._address = f"[{host}]" if ":" in host else host
        self.name = f"{self._address}:{port}"

    @property
    def has_output(self) -> bool:
        """Whether `receive` has, or will have, something to return without further input."""
        has_own_reply = self._parser.expects_continue or self._is_tunnel_opening
        return bool(self._response or self._unsent or has_own_reply or self.is_closed)

    @property
    def has_unsent_request(self) -> bool:
        return bool(self._unsent) and not self._response

    def start_tls(self, server_name: str | None, verifies: bool) -> None:
        if server_name and server_name.strip("[]").rstrip(".").lower() != self.host.rstrip(".").lower():
            text = "a TLS server name other than the host is not supported; put it in the URL"
            raise unsupported_option(f"{self.name}: {text}")
        self._is_tls, self._verifies = True, verifies

    def send(self, data: bytes) -> None:
        _trial.check("send a request")
        if data.startswith(TLS_HELLO):
            options = data.removeprefix(TLS_HELLO).decode()
            return self.start_tls(options[1:], options[0] == "1")
        self.is_bare = False
        try:
            for message in self._parser.feed(data):
                if message.method == "CONNECT" or message.target.startswith(("http://", "https://")):
                    self._skip_proxy(message)
                if message.method == "CONNECT":
                    self._is_tunnel_opening = True
                else:
                    self._unsent.append(self._to_request(message))
        except Exception:
            self.is_closed = True
            raise

    def receive(self, timeout: float | None, is_blocking: bool) -> bytes | None:
        """Returns the next bytes, no bytes at the end, or None if it would block.

        A request is sent only now, because libraries set their read timeout after they have written it."""
        if self.is_closed:
            return b""
        if self.has_unsent_request:
            self.sent.append(self._unsent.popleft())
            self._response = exchange(self.sent[-1], timeout, is_blocking)
        while self._response:
            if (data := self._advance(self._response)) is not None or not is_blocking:
                return data
        if self._parser.expects_continue:
            self._parser.expects_continue = False
            return b"HTTP/1.1 100 Continue\r\n\r\n"
        if self._is_tunnel_opening:
            self._is_tunnel_opening = False
            return b"HTTP/1.1 200 OK\r\n\r\n"
        if not is_blocking:
            return None
        if not self.sent:
            self.is_bare = False
            raise not_http(f"socket:{self.name}", f"waiting for {self.name} to speak first")
        return b""

    def close(self) -> None:
        """Sends the requests whose response nobody reads, as a real socket would have."""
        if self._parser.has_partial_line and not self.is_closed:
            # The report decides the run's result. A close raises nothing, as it can run in a finalizer.
            not_http(f"socket:{self.name}", f"the protocol spoken to {self.name}", self.place)
        self.is_closed = True
        if self._response:
            self._response.close()
            self._response = None
        while self._unsent:
            self.sent.append(self._unsent.popleft())
            response = exchange(self.sent[-1], None, is_blocking=True)
            self._advance(response)
            response.close()

    def _advance(self, response: Generator[bytes | None, None, bytes]) -> bytes | None:
        try:
            return next(response)
        except StopIteration as end:
            message = self.sent[-1].message
            self.is_closed |= message.is_http_1_0 or message.header("connection") == "close"
            self._response = None
            return end.value
        except BaseException as error:
            self.is_closed, self._response = True, None
            if isinstance(error, EOFError):
                return b""
            raise

    def _skip_proxy(self, message: Message) -> None:
        if not self._is_ambient_proxy:
            raise unsupported_option(
                f"{self.name}: a handler cannot choose a proxy; remove the option and set HTTPS_PROXY for the host"
            )
        url = urlsplit(f"//{message.target}" if message.method == "CONNECT" else message.target)
        self._set_peer(url.hostname or "", url.port or 80)
        message.target = "/" + message.target.partition(url.netloc)[2].removeprefix("/")
        message.headers = [field for field in message.headers if field[0] != "proxy-authorization"]

    def _to_request(self, message: Message) -> Request:
        if message.header("upgrade"):
            raise not_http(f"socket:{self.name}", f"upgrading the connection to {self.name}, as for a WebSocket,")
        is_default_port = self.port == (443 if self._is_tls else 80)
        authority = self._address if is_default_port else self.name
        if message.header("host") not in ("", authority.lower(), self.name.lower()):
            text = "a Host header other than the URL's host is not supported; change the URL"
            raise unsupported_option(f"{self.name}: {text}")
        grant = f"http:{self._address if self._is_tls and is_default_port else self.name}"
        wrap = clients.connect_error_wrapper()
        return Request(message, authority, grant, self._is_tls, self._verifies, self._connect_timeout, wrap)
