"""Follows a query's answer with conditional long polls, without I/O."""

import random
import time

import httpx

from ._protocol import FIRST_BACKOFF, MAX_BACKOFF, Connection, Operation, Steps, require_session, to_reply, to_request
from ._types import Message, Reply, SpragError

DEFAULT_RETRY_FOR = 300.0


class Watcher:
    def __init__(
        self,
        connection: Connection,
        endpoint: str,
        message: Message,
        retry_for: float,
        timeout: float | None = None,
        traceparent: str | None = None,
    ) -> None:
        if not retry_for > 0:
            raise ValueError("retry_for must be a positive number of seconds")
        self.connection = connection
        self.endpoint = endpoint
        self.query, self.headers, self.body = to_request("query", require_session(message))
        self.retry_for = retry_for
        self.timeout = timeout
        self.traceparent = traceparent
        self.etag: str | None = None
        self.reply: Reply | None = None
        self.not_before = time.monotonic()

    def next_reply(self) -> Steps[Reply]:
        """Returns the first reply that differs from the last one."""
        backoff = FIRST_BACKOFF
        while True:
            delay = max(0, self.not_before - time.monotonic())
            started = time.monotonic() + delay
            response = yield from self.poll(delay)
            reply = to_reply(response)
            # Compares the content, because a proxy may change the ETag or ignore the condition.
            has_changed = response.status_code != 304 and reply != self.reply
            was_held = time.monotonic() - started >= MAX_BACKOFF
            backoff = FIRST_BACKOFF if has_changed or was_held else min(MAX_BACKOFF, backoff * 2)
            # Neither a host that does not wait nor a reply that always differs may cause a busy loop.
            self.not_before = started + backoff * random.uniform(0.5, 1)
            if has_changed:
                self.reply = reply
                return reply

    def poll(self, delay: float) -> Steps[httpx.Response]:
        long_poll = self.etag is not None
        operation = Operation(self.connection, self.retry_for if long_poll else self.timeout, self.traceparent)
        headers = {**self.headers, "if-none-match": self.etag}
        response = yield from operation.request(
            "POST", "query", self.endpoint, self.query, headers, self.body, delay, long_poll=long_poll
        )
        if response.status_code != 304:
            # A compressing proxy may remove the standard header.
            self.etag = response.headers.get("sprag-etag")
            if not self.etag:
                problem = "sent no Sprag-ETag; watch needs proxies that pass on Sprag-ETag and If-None-Match"
                raise SpragError(f"{self.connection.url} {problem}", http_status=response.status_code)
        return response
