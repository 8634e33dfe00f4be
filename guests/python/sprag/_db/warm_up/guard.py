"""Stops a warm-up before it enters code that could keep something of it, such as a tracer that has patched an ORM."""

import contextlib
import os
import sys
from collections.abc import Iterator
from types import CodeType
from typing import Any

_TOOL = 3
_PACKAGES = {"sprag", "wit_world", "sqlalchemy", "django", "asgiref", "psycopg", "typing_extensions"}
#: A project's module can have the name of a standard one, such as `trace`. Frozen and generated code has no file.
_STANDARD_FILES = (f"{os.path.dirname(contextlib.__file__)}/", "<")
_GENERATED_PREFIXES = ("_sprag_", "componentize_py_", "namedtuple_")


class ForeignCode(BaseException):
    """Not an `Exception`, which a library could catch."""


@contextlib.contextmanager
def refuse_foreign_code() -> Iterator[None]:
    """Unlike a profiler, a monitor stays installed after it has raised, so it also covers the library's clean-up."""
    monitoring: Any = sys.monitoring  # type: ignore[attr-defined,unused-ignore]
    refused: list[str] = []

    def check(code: CodeType, _offset: int) -> object:
        module = sys._getframe(1).f_globals.get("__name__", "")
        package = module.partition(".")[0]
        is_standard = package in sys.stdlib_module_names and code.co_filename.startswith(_STANDARD_FILES)
        # Functions that SQLAlchemy generates have no module. Their callees are checked too.
        if is_standard or not package or package in _PACKAGES or package.startswith(_GENERATED_PREFIXES):
            return monitoring.DISABLE
        refused.append(f"it would call {module}.{code.co_qualname}")
        raise ForeignCode(refused[0])

    monitoring.use_tool_id(_TOOL, "sprag")
    monitoring.register_callback(_TOOL, monitoring.events.PY_START, check)
    monitoring.set_events(_TOOL, monitoring.events.PY_START)
    try:
        yield
    finally:
        monitoring.free_tool_id(_TOOL)
    if refused:
        raise ForeignCode(refused[0])
