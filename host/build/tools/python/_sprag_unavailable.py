"""Placeholders for the standard modules that CPython lacks on WASI.

Libraries often import such a module for a feature that a handler never uses, so the import succeeds and the use fails.
An import inside `try` still raises ImportError, because the library then has a fallback that works.
"""

import struct
import sys
from collections.abc import Sequence
from importlib.machinery import ModuleSpec, PathFinder
from types import ModuleType
from typing import Any

from _sprag_guards import callers, is_guarded
from _sprag_placeholders import Module, UnavailableError, explain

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
# Libraries compute the limits of C's types from their sizes. These are the types' formats in `struct`.
_C_TYPES = {
    **{"c_char": "c", "c_short": "h", "c_int": "i", "c_long": "l", "c_longlong": "q", "c_ssize_t": "n"},
    **{"c_ushort": "H", "c_uint": "I", "c_ulong": "L", "c_ulonglong": "Q", "c_size_t": "N"},
    **{"c_float": "f", "c_double": "d", "c_void_p": "P", "c_char_p": "P"},
}
_UNLIMITED = (-1, -1)

_loaded: set[str] = set()


class UnavailableSystemError(UnavailableError, OSError):
    """Also an OSError, which libraries expect when they probe for a system library or a terminal."""


class _Module(Module):
    _sprag_error = UnavailableSystemError
    _sprag_is_lazy = False
    _sprag_probes = ("ctypes.", "curses.", "fcntl.ioctl", "grp.", "pwd.", "readline.", "resource.", "termios.")

    def __getattr__(self, name: str) -> Any:
        if name.startswith(_WINDOWS_PREFIXES):
            raise AttributeError(explain(f"{self.__name__}.{name}", self._sprag_alternative))
        return super().__getattr__(name)


def _sizeof(c_type: type) -> int:
    if c_type.__name__ not in _C_TYPES:
        raise UnavailableSystemError(explain(f"ctypes.sizeof({c_type.__name__})", _ALTERNATIVES["ctypes"]))
    return struct.calcsize(_C_TYPES[c_type.__name__])


def _setrlimit(_resource: object, limits: Sequence[int]) -> None:
    if tuple(limits) != _UNLIMITED:
        raise UnavailableSystemError(explain("resource.setrlimit", "Set the handler's `limits` in sprag.toml."))


# Libraries and applications use these when they start.
_WORKING_NAMES: dict[str, dict[str, object]] = {
    "ctypes": {"sizeof": _sizeof},
    "resource": {"RLIM_INFINITY": -1, "getrlimit": lambda _: _UNLIMITED, "setrlimit": _setrlimit},
}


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
        frames = callers(sys._getframe(1))
        if frames and (frames[0].f_code.co_name != "<module>" or is_guarded(frames[0])):
            raise ModuleNotFoundError(explain(spec.name, spec.loader_state), name=spec.name)
        module = _Module(spec.name)
        module._sprag_package = spec.name.partition(".")[0]
        module._sprag_alternative = spec.loader_state
        return module

    def exec_module(self, module: ModuleType) -> None:
        vars(module).update(_WORKING_NAMES.get(module.__name__, {}))
        _loaded.add(module.__name__)


def unload() -> None:
    """Removes the placeholders from `sys.modules`, where the next guarded import would find them."""
    while _loaded:
        sys.modules.pop(_loaded.pop(), None)


def install() -> None:
    sys.meta_path.insert(0, _Importer())
