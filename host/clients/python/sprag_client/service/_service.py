"""The application's handlers, and the ways to run them."""

from collections.abc import Callable, Iterable
from datetime import timedelta
from typing import Any, TypeVar, Unpack

from .._json import loads
from .._types import Message
from ._arguments import check_name
from ._delivery import Delivery, find_running_loop
from ._erasure import ERASURE_TYPE, Eraser, OpenDatabase
from ._event import read_event, write_event
from ._failures import failed
from ._handlers import Handler, find_handler
from ._invoke import invoke, invoke_async
from ._payloads import to_parser
from ._results import Result
from ._tables import RETENTION, Purger
from ._text import join_object
from ._worker import Worker, WorkerOptions, running_workers

Function = TypeVar("Function", bound=Callable[..., object])


class Service:
    """The functions of a service handler. `retention` is how long `once` remembers a message.

    `databases` tells `sprag forget` where the markers of `once` are. It has a function for each database, such as
    `lambda: SQLAlchemy(Session())`, and is empty if the application does not use `once`. The library closes the
    adapter's connection. To keep that open, return a context manager that gives the adapter.
    """

    def __init__(self, *, databases: Iterable[OpenDatabase] | None = None, retention: timedelta = RETENTION) -> None:
        self._purger = Purger(retention)
        self._handlers: dict[str, Handler] = {ERASURE_TYPE: Handler(Eraser(databases).handle, None)}
        self._workers: list[Worker] = []

    def on(self, *types: str, payload: Any = None) -> Callable[[Function], Function]:
        """Registers a plain or async function for these types. `*` matches the types that have no other handler.

        The function is called as `function(delivery)`, or with a `payload` as `function(payload, delivery)`.
        `payload` is a dataclass, a Pydantic model, or a function that takes the parsed JSON. A message that does not
        fit is dead-lettered as `bad-body`.
        """
        if not types:
            raise TypeError("on needs at least one message type")
        for type in types:
            check_name("a message type", type)
        parse = None if payload is None else to_parser(payload)

        def register(function: Function) -> Function:
            if self._find_workers():
                raise RuntimeError("the worker has announced its types; register every handler before it starts")
            for type in types:
                if type in self._handlers:
                    raise ValueError(f"{type} already has a handler")
                self._handlers[type] = Handler(function, parse)
            return function

        return register

    def run(self, handler: str, **options: Unpack[WorkerOptions]) -> None:
        """Connects to Sprag as a worker of `[handler.NAME]`, and handles messages until it has stopped.

        SIGTERM, Ctrl-C and `stop` begin a graceful stop. Each running plain handler has a thread, and the async
        handlers share one event loop.
        """
        if find_running_loop():
            raise RuntimeError("run would block the event loop; use run_async or start")
        with self._start(handler, options, is_foreground=True) as worker:
            worker.wait()

    async def run_async(self, handler: str, **options: Unpack[WorkerOptions]) -> None:
        """`run` for a program's main coroutine. Async handlers use its loop, and a cancellation stops gracefully."""
        async with self._start(handler, options, is_foreground=True) as worker:
            await worker.wait_async()

    def start(self, handler: str, **options: Unpack[WorkerOptions]) -> Worker:
        """Starts a worker in the background, for example beside a web server. Call it after any fork.

        Async handlers use the running event loop, if there is one. The worker stops gracefully at SIGTERM, at the end
        of its `with` or `async with` block, and before the interpreter exits.
        """
        return self._start(handler, options, is_foreground=False)

    def stop(self) -> None:
        """Begins the graceful stop of this service's workers, and returns at once."""
        for worker in self._workers:
            worker.stop()

    def is_healthy(self) -> bool:
        """Whether this service has a worker in this process, and `Worker.is_healthy` is true for each."""
        workers = self._find_workers()
        return bool(workers) and all(worker.is_healthy() for worker in workers)

    def is_stalled(self) -> bool:
        """Whether `Worker.is_stalled` is true for one of this service's workers. It suits a liveness probe."""
        return any(worker.is_stalled() for worker in self._find_workers())

    def invoke(self, message: Message, *, attempt: int = 1, delivery_count: int = 1) -> dict[str, Any]:
        """Calls a handler from a unit test, and returns the protocol's result, such as `{"result": "done"}`.

        For `once`, a message with the `id` of an earlier one is a repeat, or a conflict if it differs.
        """
        return _to_dict(invoke(*self._route(message, attempt, delivery_count)))

    async def invoke_async(self, message: Message, *, attempt: int = 1, delivery_count: int = 1) -> dict[str, Any]:
        """`invoke` for an async test."""
        return _to_dict(await invoke_async(*self._route(message, attempt, delivery_count)))

    def _start(self, handler: str, options: WorkerOptions, is_foreground: bool) -> Worker:
        worker = Worker(handler, self._handlers, self._purger, options, is_foreground)
        self._workers = [*self._find_workers(), worker]
        worker._start()
        return worker

    def _find_workers(self) -> list[Worker]:
        return [worker for worker in self._workers if worker in running_workers]

    def _route(self, message: Message, attempt: int, delivery_count: int) -> tuple[Handler, Delivery]:
        delivery = Delivery(read_event(write_event(message, attempt, delivery_count)), self._purger)
        handler, _ = find_handler(self._handlers, [delivery.type])
        return handler or Handler(_refuse_type, None), delivery


def _refuse_type(delivery: Delivery) -> None:
    raise failed("unknown-type", f"the service has no handler for {delivery.type}")


def _to_dict(result: Result) -> dict[str, Any]:
    return loads(join_object(result.members))
