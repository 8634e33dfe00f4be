"""Finds and calls the application's handlers."""

import inspect
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Any

from ._delivery import Delivery
from ._failures import Failure, dead_letter


class Handler:
    def __init__(self, function: Callable[..., object], parse: Callable[[Any], Any] | None) -> None:
        if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
            raise TypeError("a handler cannot be a generator, because its body would not run")
        self._function = function
        self._parse = parse
        self.is_async = inspect.iscoroutinefunction(function)

    def call(self, delivery: Delivery) -> Awaitable[object] | None:
        """A plain function can return an awaitable too, as a decorator around an async handler does."""
        delivery.raise_if_cancelled()
        arguments = (_read_payload(delivery, self._parse), delivery) if self._parse else (delivery,)
        returned = self._function(*arguments)
        return returned if inspect.isawaitable(returned) else None


def find_handler(handlers: Mapping[str, Handler], types: Sequence[str]) -> tuple[Handler | None, str]:
    """Returns the handler for the first of a message's aliases that has one, and the type to present to it."""
    for type in types:
        if type in handlers:
            return handlers[type], type
    return handlers.get("*"), types[0]


def _read_payload(delivery: Delivery, parse: Callable[[Any], Any]) -> object:
    try:
        return parse(delivery.json())
    except Failure:
        raise
    except Exception as error:
        raise dead_letter("bad-body", f"{delivery.type}: {error}") from error
