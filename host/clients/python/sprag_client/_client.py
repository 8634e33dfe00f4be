"""The synchronous and the asynchronous client."""

import asyncio
import math
import time
from collections.abc import AsyncGenerator, Callable, Generator, Iterable
from typing import Self, TypedDict, TypeVar, Unpack

import httpx

from ._protocol import Connection, Operation, Steps, require_session, to_cancellation
from ._transport import check_client, create_async_client, create_client
from ._types import CallReference, Message, Repeat, Reply
from ._watch import DEFAULT_RETRY_FOR, Watcher

T = TypeVar("T")


class Options(TypedDict, total=False):
    """The keyword arguments that every operation takes."""

    timeout: float | None
    """Deadline of this operation with all its retries, in seconds."""
    traceparent: str | None
    """W3C trace context of the caller."""


class CallOptions(Options, total=False):
    """The keyword arguments of a call or a wait."""

    on_repeat: Callable[[Repeat], object] | None
    """Runs before the result if that belongs to an earlier request with the same id."""


OptionsT = TypeVar("OptionsT", bound=Options)


def checked(options: OptionsT, declared: type[OptionsT]) -> OptionsT:
    """Refuses the keyword arguments that an operation would otherwise ignore."""
    if unknown := sorted(options.keys() - declared.__annotations__):
        known = ", ".join(sorted(declared.__annotations__))
        raise TypeError(f"this operation does not take `{unknown[0]}`; it takes {known}, and a Message has the rest")
    return options


class Sprag:
    """A client that threads can share.

    `url` may have a path prefix. `timeout` is the default deadline in seconds. The caller closes its own `http`.
    """

    def __init__(self, url: str, token: str, *, timeout: float = 30, http: httpx.Client | None = None) -> None:
        self._connection = Connection(url, token, timeout)
        check_client(http, self._connection.url)
        self._http = http or create_client(self._connection.url)
        self._owns_http = http is None

    def send(self, entity: str, message: Message, **options: Unpack[Options]) -> str:
        """Stores a message and returns its id."""
        return self.send_batch(entity, [message], **options)[0]

    def send_batch(self, entity: str, messages: Iterable[Message], **options: Unpack[Options]) -> list[str]:
        """Stores all of up to 1,000 messages or none, and returns their ids."""
        return self._run(Operation(self._connection, **checked(options, Options)).send(entity, messages))

    def call(
        self, entity: str, message: Message, *, endpoint: str | None = None, **options: Unpack[CallOptions]
    ) -> Reply:
        """Stores a message and waits for its commit. For a topic, `endpoint` selects whose answer counts."""
        return self._run(Operation(self._connection, **checked(options, CallOptions)).call(entity, message, endpoint))

    def wait(self, call: CallReference, **options: Unpack[CallOptions]) -> Reply:
        """Waits for the outcome of an earlier call or send, also while it is parked or awaits a retry."""
        return self._run(Operation(self._connection, **checked(options, CallOptions)).wait(call))

    def query(self, endpoint: str, message: Message, **options: Unpack[Options]) -> Reply:
        """Runs a read-only handler on committed state."""
        return self._run(Operation(self._connection, **checked(options, Options)).query(endpoint, message))

    def watch(
        self, endpoint: str, message: Message, *, retry_for: float = DEFAULT_RETRY_FOR, **options: Unpack[Options]
    ) -> Generator[Reply, None, None]:
        """Yields a query's current reply, and then each changed one.

        `timeout` applies to the first reply. Each later outage is retried for `retry_for` seconds.
        """
        watcher = Watcher(self._connection, endpoint, message, retry_for, **checked(options, Options))

        def replies() -> Generator[Reply, None, None]:
            while True:
                yield self._run(watcher.next_reply())

        return replies()

    def start_workflow(
        self, entity: str, message: Message, *, endpoint: str | None = None, **options: Unpack[CallOptions]
    ) -> CallReference:
        """Stores a workflow's start. A refusal that is not known yet is raised by `await_workflow`."""
        return self._run(
            Operation(self._connection, **checked(options, CallOptions)).start_workflow(entity, message, endpoint)
        )

    def signal_workflow(self, entity: str, message: Message, **options: Unpack[Options]) -> str:
        """Stores a signal for the workflows of the message's session, and returns its id."""
        return self.send(entity, require_session(message), **options)

    def cancel_workflow(
        self,
        entity: str,
        session: str,
        *,
        workflow: str | None = None,
        reason: str | None = None,
        force: bool = False,
        id: str | None = None,
        **options: Unpack[Options],
    ) -> str:
        """Stores a cancellation, and returns its id.

        `workflow` is the type to cancel, by default all of the session's. `force` ends it without compensation.
        """
        return self.signal_workflow(entity, to_cancellation(session, workflow, reason, force, id), **options)

    def await_workflow(self, start: CallReference, **options: Unpack[CallOptions]) -> Reply:
        """Waits for a workflow's result. Without a `timeout`, it waits and retries indefinitely."""
        if options.get("timeout") is None:
            options["timeout"] = math.inf
        return self.wait(start, **options)

    def close(self) -> None:
        """Closes the connections, unless the caller passed `http`."""
        if self._owns_http:
            self._http.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _run(self, steps: Steps[T]) -> T:
        result: httpx.Response | Exception
        try:
            attempt = next(steps)
            while True:
                time.sleep(attempt.delay)
                try:
                    result = self._http.request(**attempt.request)
                except httpx.RequestError as error:
                    result = error
                attempt = steps.send(result)
        except StopIteration as finished:
            value: T = finished.value
            return value


class AsyncSprag:
    """A client for asyncio.

    `url` may have a path prefix. `timeout` is the default deadline in seconds. The caller closes its own `http`.
    """

    def __init__(self, url: str, token: str, *, timeout: float = 30, http: httpx.AsyncClient | None = None) -> None:
        self._connection = Connection(url, token, timeout)
        check_client(http, self._connection.url)
        self._http = http or create_async_client(self._connection.url)
        self._owns_http = http is None

    async def send(self, entity: str, message: Message, **options: Unpack[Options]) -> str:
        """Stores a message and returns its id."""
        return (await self.send_batch(entity, [message], **options))[0]

    async def send_batch(self, entity: str, messages: Iterable[Message], **options: Unpack[Options]) -> list[str]:
        """Stores all of up to 1,000 messages or none, and returns their ids."""
        return await self._run(Operation(self._connection, **checked(options, Options)).send(entity, messages))

    async def call(
        self, entity: str, message: Message, *, endpoint: str | None = None, **options: Unpack[CallOptions]
    ) -> Reply:
        """Stores a message and waits for its commit. For a topic, `endpoint` selects whose answer counts."""
        return await self._run(
            Operation(self._connection, **checked(options, CallOptions)).call(entity, message, endpoint)
        )

    async def wait(self, call: CallReference, **options: Unpack[CallOptions]) -> Reply:
        """Waits for the outcome of an earlier call or send, also while it is parked or awaits a retry."""
        return await self._run(Operation(self._connection, **checked(options, CallOptions)).wait(call))

    async def query(self, endpoint: str, message: Message, **options: Unpack[Options]) -> Reply:
        """Runs a read-only handler on committed state."""
        return await self._run(Operation(self._connection, **checked(options, Options)).query(endpoint, message))

    def watch(
        self, endpoint: str, message: Message, *, retry_for: float = DEFAULT_RETRY_FOR, **options: Unpack[Options]
    ) -> AsyncGenerator[Reply, None]:
        """Yields a query's current reply, and then each changed one.

        `timeout` applies to the first reply. Each later outage is retried for `retry_for` seconds.
        """
        watcher = Watcher(self._connection, endpoint, message, retry_for, **checked(options, Options))

        async def replies() -> AsyncGenerator[Reply, None]:
            while True:
                yield await self._run(watcher.next_reply())

        return replies()

    async def start_workflow(
        self, entity: str, message: Message, *, endpoint: str | None = None, **options: Unpack[CallOptions]
    ) -> CallReference:
        """Stores a workflow's start. A refusal that is not known yet is raised by `await_workflow`."""
        return await self._run(
            Operation(self._connection, **checked(options, CallOptions)).start_workflow(entity, message, endpoint)
        )

    async def signal_workflow(self, entity: str, message: Message, **options: Unpack[Options]) -> str:
        """Stores a signal for the workflows of the message's session, and returns its id."""
        return await self.send(entity, require_session(message), **options)

    async def cancel_workflow(
        self,
        entity: str,
        session: str,
        *,
        workflow: str | None = None,
        reason: str | None = None,
        force: bool = False,
        id: str | None = None,
        **options: Unpack[Options],
    ) -> str:
        """Stores a cancellation, and returns its id.

        `workflow` is the type to cancel, by default all of the session's. `force` ends it without compensation.
        """
        return await self.signal_workflow(entity, to_cancellation(session, workflow, reason, force, id), **options)

    async def await_workflow(self, start: CallReference, **options: Unpack[CallOptions]) -> Reply:
        """Waits for a workflow's result. Without a `timeout`, it waits and retries indefinitely."""
        if options.get("timeout") is None:
            options["timeout"] = math.inf
        return await self.wait(start, **options)

    async def aclose(self) -> None:
        """Closes the connections, unless the caller passed `http`."""
        if self._owns_http:
            await self._http.aclose()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.aclose()

    async def _run(self, steps: Steps[T]) -> T:
        result: httpx.Response | Exception
        try:
            attempt = next(steps)
            while True:
                await asyncio.sleep(attempt.delay)
                try:
                    async with asyncio.timeout(attempt.timeout):
                        result = await self._http.request(**attempt.request)
                except (httpx.RequestError, TimeoutError) as error:
                    result = error
                attempt = steps.send(result)
        except StopIteration as finished:
            value: T = finished.value
            return value
