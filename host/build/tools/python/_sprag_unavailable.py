"""Placeholders for the standard modules that CPython lacks on WASI.

Libraries often import such a module for a feature that a handler never uses, so the import succeeds and the use fails.
An import inside `try` still raises ImportError, because the library then has a fallback that works.
"""

import dis
import sys
import traceback
from collections.abc import Sequence
from importlib.machinery import ModuleSpec, PathFinder
from types import FrameType, ModuleType
from typing import NoReturn

_COMPRESSION = "Use gzip or zlib instead."
_SYSTEM = "A handler has no terminal, users or processes; read settings with sprag.config."
_ALTERNATIVES = {
    **dict.fromkeys(["bz2", "lzma", "compression.zstd"], _COMPRESSION),
    **dict.fromkeys(["curses", "grp", "pwd", "readline", "resource", "termios"], _SYSTEM),
    **dict.fromkeys(["_multiprocessing", "_posixshmem", "_posixsubprocess"], "Call the function directly instead."),
    "ctypes": "Use a pure Python package, or an extension module that is built for WASI.",
    "fcntl": "Use sessions to order messages, and sprag.state in place of locked files.",
    "mmap": "Read the file into bytes instead.",
    "syslog": "Use logging or sprag.log instead.",
}
# Libraries test for these attributes to recognise Windows.
_WINDOWS_PREFIXES = ("win", "Win", "WIN", "oledll", "OleDLL")

_loaded: set[str] = set()


def explain(api: str, alternative: str) -> str:
    return f"{api} is not available in a Sprag handler. {alternative}"


class UnavailableError(NotImplementedError, OSError):
    """Also an OSError, which libraries expect when they probe for a system library or a terminal."""


class _Placeholder(type):
    """The type of a missing function, class or constant. It can be named, subclassed and listed in `except`."""

    _message: str

    def _refuse(cls, *_: object, **__: object) -> NoReturn:
        raise UnavailableError(cls._message)

    __call__ = __int__ = __index__ = __iter__ = __add__ = __radd__ = __sub__ = __mul__ = __rmul__ = __and__ = _refuse

    def __getattr__(cls, name: str) -> NoReturn:
        raise AttributeError(cls._message)


class _Module(ModuleType):
    _alternative: str

    def __getattr__(self, name: str) -> type:
        message = explain(f"{self.__name__}.{name}", self._alternative)
        if name == "__all__":
            raise ImportError(explain(self.__name__, self._alternative), name=self.__name__)
        if name.startswith(("__", *_WINDOWS_PREFIXES)):
            raise AttributeError(message)
        placeholder = _Placeholder(name, (Exception,), {"_message": message, "__module__": self.__name__})
        setattr(self, name, placeholder)
        return placeholder


class _Importer:
    def find_spec(self, name: str, path: Sequence[str] | None, target: ModuleType | None = None) -> ModuleSpec | None:
        package = name.partition(".")[0]
        if package not in _loaded:
            unload()
        alternative = _ALTERNATIVES.get(name) or _ALTERNATIVES.get(package)
        # Some of these modules have a Python half in the standard library. Any other file is the project's own module.
        if not alternative or ((own := PathFinder.find_spec(package)) and not str(own.origin).startswith("/python/")):
            return None
        return ModuleSpec(name, self, loader_state=alternative, is_package=True)  # type: ignore[arg-type]

    def create_module(self, spec: ModuleSpec) -> ModuleType:
        if not _is_unconditional(sys._getframe(1)):
            raise ModuleNotFoundError(explain(spec.name, spec.loader_state), name=spec.name)
        module = _Module(spec.name)
        module._alternative = spec.loader_state
        return module

    def exec_module(self, module: ModuleType) -> None:
        _loaded.add(module.__name__)


def unload() -> None:
    """Removes the placeholders from `sys.modules`, where the next guarded import would find them."""
    while _loaded:
        sys.modules.pop(_loaded.pop(), None)


def _is_unconditional(start: FrameType) -> bool:
    """Whether the import is at a module's top level, and no caller short of Sprag's own code would catch its error."""
    is_importer = True
    for frame, _ in traceback.walk_stack(start):
        code, package = frame.f_code, frame.f_globals.get("__name__", "").partition(".")[0]
        if package == "sprag" or package.startswith("_sprag_"):
            break
        if package == "importlib" or code.co_filename.startswith("<frozen importlib"):
            continue
        is_top_level = code.co_name == "<module>"
        if is_importer and not is_top_level:
            return False
        is_importer = False
        if is_top_level or {"ImportError", "ModuleNotFoundError"}.intersection(code.co_names):
            for entry in dis._parse_exception_table(code):  # type: ignore[attr-defined]
                # `lasti` marks the entries of `with` blocks and of the compiler's own cleanup code.
                if entry.start <= frame.f_lasti < entry.end and (not entry.lasti or "suppress" in code.co_names):
                    return False
    return True


def install() -> None:
    sys.meta_path.insert(0, _Importer())
