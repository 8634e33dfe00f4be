"""Imports extension modules, and finds those that the build still has to compile.

WebAssembly cannot load code at run time, so an extension works only if it was linked into this interpreter. The build
first imports the handler without any, compiles those that `missing` lists, and tries again in a new interpreter.
"""

import importlib
import os
import re
import sys
import traceback
from collections.abc import Iterable
from importlib import machinery
from types import ModuleType

import _sprag_packages

NATIVE = (".so", ".pyd", ".dylib")
_SUFFIX = machinery.EXTENSION_SUFFIXES[0]
_HERE = os.path.dirname(__file__)

#: The `dlopen` name of each linked module.
linked = {name.removesuffix(_SUFFIX): f"{_HERE}/{name}" for name in os.listdir(_HERE) if name.endswith(_SUFFIX)}
#: For each module that is not linked: its native file, and whether the handler cannot be imported without it.
missing: dict[str, tuple[str, bool]] = {}
#: The packages whose extensions the project does without. See `_sprag_listed.py`.
listed: set[str] = set()
# Includes the failed imports that a package has handled by falling back to Python code.
_failed_imports: dict[str, str] = {}


class NativeCodeError(ModuleNotFoundError):
    def __init__(self, module: str) -> None:
        super().__init__(
            f"the package {module.partition('.')[0]} needs native code ({module}), which is not part of this handler. "
            f"If it is written in Rust, add `import {module}` to the handler so that the build compiles it. "
            "If the handler does not use it, list it in [tool.sprag] unavailable-packages in pyproject.toml."
        )
        self.module = module


class _Finder(machinery.FileFinder):
    """Finds linked extensions in place of the files that were installed for the build machine."""

    _path_cache: set[str]

    def find_spec(self, fullname: str, target: ModuleType | None = None) -> machinery.ModuleSpec | None:
        # A library that tests for a listed package must choose its fallback.
        if fullname in listed and not _is_importing():
            return None
        spec = super().find_spec(fullname, target)
        # A directory of type stubs that has the extension's name looks like a namespace package.
        if spec and spec.loader and fullname not in linked:
            return spec
        prefix = fullname.rpartition(".")[2] + "."
        native = next((name for name in self._path_cache if name.startswith(prefix) and name.endswith(NATIVE)), None)
        if native and (path := linked.get(fullname)):
            spec = machinery.ModuleSpec(fullname, machinery.ExtensionFileLoader(fullname, path), origin=path)
            spec.has_location = True
        elif native and _is_importing():
            _failed_imports[fullname] = f"{self.path}/{native}"
            raise NativeCodeError(fullname)
        return spec


def _is_importing() -> bool:
    """False for `importlib.util.find_spec`, with which packages test for an optional extension."""
    callers = (frame.f_code.co_name for frame, _ in traceback.walk_stack(sys._getframe(1)))
    return next(name for name in callers if not name.endswith("_spec")) == "_find_and_load_unlocked"


def install() -> None:
    loaders = (machinery.SourceFileLoader, [".py"]), (machinery.SourcelessFileLoader, [".pyc"])
    sys.path_hooks[-1] = _Finder.path_hook(*loaders)
    sys.path_importer_cache.clear()


def native_cause(error: BaseException | None) -> NativeCodeError | None:
    while error and not isinstance(error, NativeCodeError):
        error = error.__cause__ or error.__context__
    return error if isinstance(error, NativeCodeError) else None


def record_missing(error: BaseException, *required_in: str) -> bool:
    """Records the extension that caused this failed import, and returns whether there is one.

    It is required if it is in one of these roots."""
    cause = native_cause(error)
    modules = [cause.module] if cause else []
    if not cause and isinstance(error, ImportError):
        # The package may have caught the error and raised its own later.
        names = [frame.f_globals.get("__name__", "") for frame, _ in traceback.walk_tb(error.__traceback__)]
        modules = [name for name in _failed_imports if name.partition(".")[0] == names[-1].partition(".")[0]]
    modules = [module for module in modules if module.partition(".")[0] not in listed]
    for module in modules:
        path = _failed_imports[module]
        if path.startswith(required_in) or module not in missing:
            missing[module] = (path, path.startswith(required_in))
    return bool(modules)


def import_native_dependencies(modules: Iterable[str]) -> None:
    """Imports the native packages that these modules' libraries would import later, in a lazily loaded submodule."""
    for library in _sprag_packages.providing(modules):
        for dependency in library.dependencies():
            if not any(path.endswith(NATIVE) for path in dependency.files):
                continue
            for name in sorted(dependency.modules - sys.modules.keys() - listed):
                if _imports_unconditionally(library, name):
                    try:
                        importlib.import_module(name)
                    except Exception as error:
                        # The submodule may never be loaded. If it is, it raises this error again.
                        record_missing(error)


def _imports_unconditionally(library: _sprag_packages.Distribution, module: str) -> bool:
    statement = re.compile(rf"\n(?:from|import) {re.escape(module)}\b".encode())
    for path in (f"{library.root}/{path}" for path in library.files if path.endswith(".py")):
        if os.path.exists(path):
            with open(path, "rb") as file:
                if statement.search(b"\n" + file.read()):
                    return True
    return False
