"""Intercepts a method of an ORM's object for the duration of a job."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager


@contextmanager
def shadow(target: object, name: str, replacement: Callable[[], None]) -> Iterator[None]:
    """Affects only this one object, and not its class."""
    attributes = vars(target)
    shadowed = attributes.get(name)
    attributes[name] = replacement
    try:
        yield
    finally:
        if shadowed is None:
            del attributes[name]
        else:
            attributes[name] = shadowed
