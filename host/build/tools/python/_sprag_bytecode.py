"""Keeps compiled modules for the build's later passes, and for top-level code that runs when the handler is loaded."""

import marshal
import os
import zlib
from collections.abc import Iterator
from contextlib import contextmanager
from importlib.machinery import SourceFileLoader
from types import CodeType
from typing import Any

_DIRECTORY = "/build/bytecode"

_compile = SourceFileLoader.source_to_code
_embedded: dict[str, bytes] = {}
_is_building = False


def _source_to_code(loader: Any, data: Any, path: Any, *arguments: Any, **options: Any) -> CodeType:
    if path in _embedded:
        return marshal.loads(zlib.decompress(_embedded.pop(path)))
    if not _is_building or os.path.abspath(path) != path:
        return _compile(loader, data, path, *arguments, **options)
    cached = f"{_DIRECTORY}{path}"
    # A syntax tree has been rewritten, which an earlier pass may not have done.
    if type(data) is bytes and os.path.exists(cached):
        with open(cached, "rb") as file:
            return marshal.loads(file.read())
    code = _compile(loader, data, path, *arguments, **options)
    os.makedirs(os.path.dirname(cached), exist_ok=True)
    with open(cached, "wb") as output:
        output.write(marshal.dumps(code))
    return code


def install() -> None:
    """Must precede `_sprag_hashes`, which has to order the set literals after they are unmarshalled."""
    SourceFileLoader.source_to_code = _source_to_code  # type: ignore[method-assign,assignment]


@contextmanager
def caching() -> Iterator[None]:
    global _is_building
    _is_building = True
    try:
        yield
    finally:
        _is_building = False


def embed() -> None:
    """Adds every module that a pass has compiled to the snapshot."""
    for parent, _, names in os.walk(_DIRECTORY):
        for cached in (f"{parent}/{name}" for name in names):
            with open(cached, "rb") as file:
                _embedded[cached.removeprefix(_DIRECTORY)] = zlib.compress(file.read(), 1)
