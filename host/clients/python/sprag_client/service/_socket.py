"""Opens the WebSocket to a host, and explains why that has failed."""

import json
import os
import re
import time
from typing import Any, cast
from urllib.parse import quote, urlsplit

from websockets.asyncio.client import ClientConnection, connect
from websockets.exceptions import InvalidProxy, InvalidStatus

from .._protocol import check_token, check_url
from .._transport import LOOPBACK, STAGGER
from ._log import log

DEFAULT_URL = "http://127.0.0.1:8080"
#: The longest wait for a handshake, or for the host's next bytes.
SILENCE_SECONDS = 5

# At DEBUG, websockets would log the token and every message.
_socket_log = log.getChild("websockets")
_socket_log.setLevel("INFO")


class Socket(ClientConnection):
    """Counts any bytes as progress, because a `welcome` cannot pass a large `run` on a slow network."""

    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self._heard_at = time.monotonic()

    @property
    def seconds_left(self) -> float:
        """The time until the host counts as silent, which it then does for good."""
        return self._heard_at + SILENCE_SECONDS - time.monotonic()

    def data_received(self, data: bytes) -> None:
        # Later bytes may have waited through a freeze of this process.
        if self.seconds_left > 0:
            self._heard_at = time.monotonic()
        super().data_received(data)


class _Connect(connect):
    def process_redirect(self, exc: Exception) -> Exception:
        """Follows none, because the next server could get the token."""
        return exc


class Address:
    def __init__(self, handler: str, url: str | None, token: str | None) -> None:
        base = check_url(url or os.environ.get("SPRAG_URL") or DEFAULT_URL)
        token = token or os.environ.get("SPRAG_TOKEN")
        self.url = f"{base}/api/services/{quote(handler, safe='')}"
        # `sprag dev` needs no token.
        self._headers = {"Authorization": f"Bearer {check_token(token)}"} if token else {}

    async def connect(self) -> Socket:
        parts = urlsplit(self.url)
        socket = await _Connect(
            re.sub("^http", "ws", self.url),
            additional_headers=self._headers,
            # A proxy could read the token of a plain request, and loopback would be the proxy's machine.
            proxy=True if parts.scheme == "https" and parts.hostname not in LOOPBACK else None,
            # The default of 1 MiB would refuse a legal message. The host keeps to its `max_run_bytes`, but a `run` can
            # be parsed before the `welcome` that states this limit has been read.
            max_size=None,
            compression=None,
            # Each `hello` is answered, so pings would add nothing.
            ping_interval=None,
            open_timeout=SILENCE_SECONDS,
            close_timeout=1,
            happy_eyeballs_delay=STAGGER,
            logger=_socket_log,
            create_connection=Socket,
        )
        return cast(Socket, socket)


def describe_error(error: BaseException) -> str:
    if isinstance(error, ExceptionGroup):
        return describe_error(error.exceptions[0])
    if isinstance(error, InvalidProxy):
        # Its own text can quote the proxy's password.
        return "HTTPS_PROXY is invalid; write it as http://[USER:PASSWORD@]HOST:PORT"
    if isinstance(error, InvalidStatus):
        return f"the response has the status {error.response.status_code}: {_read_detail(error.response.body)}"
    return str(error) or type(error).__name__


def _read_detail(body: bytes | bytearray) -> str:
    try:
        return str(json.loads(body)["detail"])
    except (ValueError, TypeError, KeyError):
        return "it is not from Sprag; check SPRAG_URL, and that each proxy passes WebSockets on"
