"""Keeps compiled modules for later passes and builds, and for top-level code that runs when the handler is loaded."""

import marshal
import os
import sys
import traceback
import zlib
from collections.abc import Iterator
from contextlib import contextmanager
from importlib.machinery import SourceFileLoader
from importlib.util import source_hash
from types import CodeType
from typing import Any

# Each file ends with the hash of its source, so that neither an outdated nor a truncated one is used.
_DIRECTORY = "/build/bytecode"
# The modules that the passes of this build have imported.
_INDEX = "/build/compiled.txt"
# Importing this much source takes about a second.
_SLOW_IMPORT_BYTES = 500_000

_compile = SourceFileLoader.source_to_code
_embedded: dict[str, bytes] = {}
_is_building = False
_imported: list[str] = []
# The size of the source that this run has imported. None during top-level code, and after the warning.
_late_bytes: int | None = None


def _count_late_import(path: str, size: int) -> None:
    """Warns while the import is in progress, because the run may exceed its time limit before it ends."""
    global _late_bytes
    if _late_bytes is None:
        return
    _late_bytes += size
    if _late_bytes > _SLOW_IMPORT_BYTES:
        _late_bytes = None
        codes = (frame.f_code for frame, _ in traceback.walk_stack(sys._getframe()))
        outermost = [path, *(code.co_filename for code in codes if code.co_name == "<module>")][-1]
        name = outermost.split("/", 2)[-1]
        print(f"every message imports {name} again, which is slow; import it at top level", file=sys.stderr, flush=True)


def _source_to_code(loader: Any, data: Any, path: Any, *arguments: Any, **options: Any) -> CodeType:
    _count_late_import(str(path), len(data) if type(data) is bytes else 0)
    if path in _embedded:
        return marshal.loads(zlib.decompress(_embedded.pop(path)))
    if not _is_building or os.path.abspath(path) != path:
        return _compile(loader, data, path, *arguments, **options)
    cached = f"{_DIRECTORY}{path}"
    # An import hook can pass a syntax tree that it has rewritten, which an earlier pass may not have done.
    digest = source_hash(data) if type(data) is bytes else b""
    if digest and os.path.exists(cached):
        with open(cached, "rb", buffering=0) as file:
            if (content := file.read()).endswith(digest):
                _imported.append(path)
                return marshal.loads(content)
    code = _compile(loader, data, path, *arguments, **options)
    if not os.path.isdir(directory := os.path.dirname(cached)):
        os.makedirs(directory)
    with open(cached, "wb") as output:
        output.write(marshal.dumps(code) + digest)
    _imported.append(path)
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
        with open(_INDEX, "a", encoding="utf-8") as index:
            index.writelines(f"{path}\n" for path in _imported)
        _imported.clear()


def end_top_level() -> None:
    global _late_bytes
    _late_bytes = 0


def embed() -> None:
    """Adds every module that a pass has compiled to the snapshot."""
    with open(_INDEX, encoding="utf-8") as index:
        paths = sorted(set(index.read().splitlines()))
    for path in paths:
        with open(f"{_DIRECTORY}{path}", "rb", buffering=0) as file:
            _embedded[path] = zlib.compress(file.read(), 1)
