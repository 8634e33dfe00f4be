"""Keeps a worker connected to a host, and takes it through its stop."""

import asyncio
import secrets
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from itertools import count

from websockets.frames import CloseCode

from ._connection import Connection
from ._log import log
from ._runs import Runs
from ._socket import Address, describe_error

#: How long a stop waits for the jobs that it has cancelled.
_CANCELLED_SECONDS = 5
# Processes that have seeded the `random` module alike would otherwise reconnect together.
_random = secrets.SystemRandom()


class Lease:
    """Runs on an event loop that no job shares, so that a busy worker is not taken for a dead one."""

    def __init__(self, address: Address, name: str, runs: Runs) -> None:
        self._address = address
        self._identity: dict[str, object] = {"worker": secrets.token_urlsafe(16), "name": name}
        self._runs = runs
        self._connection: Connection | None = None
        self._changed = asyncio.Event()
        self._is_ending = False
        self._was_welcomed = False
        #: The causes that have been logged since the last successful connection.
        self._causes: deque[str] = deque(maxlen=16)

    @property
    def is_connected(self) -> bool:
        connection = self._connection
        return connection is not None and connection.is_welcomed

    def stop(self) -> None:
        self._runs.concurrency = 0
        self._changed.set()
        if self._connection:
            self._connection.announce_stop()

    async def keep(self, grace: float, give_up: Callable[[], None]) -> None:
        """Returns after a stop. Calls `give_up` if jobs outlast it, and keeps their lease while the process lives."""
        connecting = asyncio.create_task(self._stay_connected())
        await self._wait_until(lambda: not self._runs.concurrency, None)
        if not await self._wait_until(self._is_drained, grace):
            self._runs.cancel_all()
            if not await self._wait_until(self._is_drained, _CANCELLED_SECONDS):
                log.warning("the worker has stopped with %d unfinished jobs or unsent results", len(self._runs.ids))
                give_up()
                while self._runs.is_busy:
                    await self._wait_until(self._is_drained, _CANCELLED_SECONDS)
                await self._wait_until(self._is_drained, _CANCELLED_SECONDS)
        connection, self._is_ending = self._connection, True
        connecting.cancel()
        await asyncio.wait([connecting])
        if connection:
            # A normal closure ends the lease at once.
            with suppress(TimeoutError):
                async with asyncio.timeout(1):
                    await connection.socket.close(CloseCode.GOING_AWAY if self._runs.ids else CloseCode.NORMAL_CLOSURE)
            connection.socket.transport.abort()

    def _is_drained(self) -> bool:
        return not self._runs.ids and not (self._connection and self._connection.expects_runs)

    async def _wait_until(self, condition: Callable[[], bool], seconds: float | None) -> bool:
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                while not condition():
                    self._changed.clear()
                    await self._changed.wait()
        return condition()

    async def _stay_connected(self) -> None:
        longest_delay = 0.1
        for number in count(1):
            self._was_welcomed = False
            try:
                socket = await self._address.connect()
                identity = self._identity | {"connection": number}
                self._connection = Connection(socket, identity, self._runs, self._on_frame)
                await self._connection.exchange_frames()
            except Exception as error:
                self._report_failure(describe_error(error))
                if self._connection:
                    self._connection.socket.transport.abort()
            finally:
                self._connection = None
                self._changed.set()
            # TaskGroup reports a task's error instead of a cancellation that arrives at the same time.
            if self._is_ending:
                return
            longest_delay = 0.2 if self._was_welcomed else min(1, longest_delay * 2)
            await asyncio.sleep(_random.uniform(0.1, longest_delay))

    def _on_frame(self) -> None:
        if not self._was_welcomed and self.is_connected:
            self._was_welcomed = True
            self._causes.clear()
            log.info("connected to Sprag at %s", self._address.url)
        if not self._runs.concurrency:
            self._changed.set()
        elif self._runs.has_lost_its_loop:
            log.warning("the worker is stopping, because the event loop in which it was started has closed")
            self.stop()

    def _report_failure(self, cause: str) -> None:
        if cause not in self._causes:
            self._causes.append(cause)
            log.warning("no connection to Sprag at %s: %s. The worker keeps trying", self._address.url, cause)
