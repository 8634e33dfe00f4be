"""The packages that a project lists in `unavailable-packages`, and those that it would have to list.

A listed package is imported as usual, so its pure Python parts and its own fallbacks work. Where that fails, the
importer gets placeholders. They never enter `sys.modules`, where the next guarded import would find them.
"""

import builtins
import importlib
import sys
import traceback
from collections.abc import Iterable, Sequence
from types import ModuleType
from typing import Any

import _sprag_extensions
import _sprag_packages
import _sprag_placeholders
import _sprag_skipped_names
from _sprag_extensions import NativeCodeError, listed
from _sprag_files import PROJECT
from _sprag_guards import callers, is_guarded, package_of
from _sprag_placeholders import UnavailableError, explain
from _sprag_top_level import is_library

_REMEDY = "Use a pure Python package, or call a service with sprag.http."

_real_import = builtins.__import__
_real_import_module = importlib.import_module
# The error of each module that has failed. A second attempt would repeat the work, on half-imported submodules.
_failures: dict[str, str] = {}
# The modules in which an import has failed, each with the native or listed module that was the cause.
_lacking: dict[str, str] = {}

#: The packages that the project has to list, each with the reason.
unimportable: dict[str, str] = {}


class ListedPackageError(ModuleNotFoundError):
    pass


class _PartialModule(_sprag_placeholders.Module):
    """Has the names of a module that could be imported, and placeholders for all others."""

    def __init__(self, name: str, package: str, alternative: str) -> None:
        super().__init__(name)
        self._sprag_package = package
        self._sprag_alternative = alternative

    def __getattr__(self, name: str) -> Any:
        real = sys.modules.get(self.__name__)
        path = f"{self.__name__}.{name}"
        if any(f"{failed}.".startswith(f"{path}.") for failed in _failures):
            return _PartialModule(path, self._sprag_package, self._sprag_alternative)
        if real and name in vars(real):
            return vars(real)[name]
        if name == "__version__" and (owners := _sprag_packages.providing([self.__name__])):
            return owners[0].version
        return super().__getattr__(name)


def _first_line(error: BaseException) -> str:
    if native := _sprag_extensions.native_cause(error):
        return f"it needs native code ({native.module})"
    return f"{type(error).__name__}: {str(error).strip()}".splitlines()[0]


def _try_import(name: str, attribute: str | None = None) -> str | None:
    """Imports a module, or a name from it. Returns the error, if any."""
    parent = name if attribute else name.rpartition(".")[0]
    if parent and (failure := _try_import(parent)):
        return failure
    path = f"{name}.{attribute}" if attribute else name
    if path not in _failures:
        try:
            _real_import(name, fromlist=[attribute] if attribute else [])
        except Exception as error:
            # A submodule that does not exist is an ordinary error.
            if parent and type(error) is ModuleNotFoundError and f"{path}.".startswith(f"{error.name}."):
                return None
            _failures[path] = _first_line(error)
    return _failures.get(path)


def _substitute(name: str, attributes: Sequence[str], bound: str) -> ModuleType | None:
    """The replacement for the module `bound`, or None if the ordinary import applies."""
    package = name.partition(".")[0]
    if package not in listed or any(package_of(importer) in listed for importer in callers(sys._getframe())[:1]):
        return None
    failures = [_try_import(name), *(_try_import(name, attribute) for attribute in attributes)]
    if not (failure := next(filter(None, failures), None)):
        return None
    cause = f"The package {package} is listed in unavailable-packages, and its import failed: {failure}"
    alternative = f"{cause.removesuffix('.')}. {_REMEDY}"
    if is_guarded(sys._getframe()):
        raise ListedPackageError(explain(name, alternative), name=name)
    return _PartialModule(bound, package, alternative)


def import_or_substitute(
    name: str, globals: Any = None, locals: Any = None, fromlist: Any = (), level: int = 0
) -> ModuleType:
    package = name.partition(".")[0]
    try:
        if not level and package in listed:
            if module := _substitute(name, fromlist or (), name if fromlist else package):
                return module
        module = _real_import(name, globals, locals, fromlist, level)
    except (ListedPackageError, NativeCodeError) as error:
        if globals:
            cause = error.module if isinstance(error, NativeCodeError) else str(error.name)
            _lacking[str(globals.get("__name__"))] = cause
            for importer in callers(sys._getframe())[:1]:
                _sprag_skipped_names.record(importer, cause.partition(".")[0])
        raise
    return _complete(module, name, fromlist) if fromlist and not level and name in _lacking else module


def _complete(module: ModuleType, name: str, attributes: Sequence[str]) -> ModuleType:
    """A module that has taken its fallback may lack some names, as `jwt.algorithms` does without cryptography."""
    if all(it == "*" or hasattr(module, it) for it in attributes) or is_guarded(sys._getframe()):
        return module
    package = _lacking[name].partition(".")[0]
    if package not in listed:
        raise NativeCodeError(_lacking[name])
    cause = f"It needs the package {package}, which is listed in unavailable-packages"
    return _PartialModule(name, package, f"{cause}. {_REMEDY}")


def _import_module(name: str, package: str | None = None) -> ModuleType:
    return _substitute(name, (), name) or _real_import_module(name, package)


def install(packages: Iterable[str]) -> None:
    listed.update(packages)
    if listed:
        install_hooks()


def install_hooks() -> None:
    builtins.__import__ = import_or_substitute
    importlib.import_module = _import_module
    _sprag_placeholders.allow_mixed_bases()


def blocking_packages() -> set[str]:
    """The packages that the build has to compile, or else the project has to list."""
    native = (module for module, (_, is_required) in _sprag_extensions.missing.items() if is_required)
    return {module.partition(".")[0] for module in native} | unimportable.keys()


def record_failure(error: BaseException) -> None:
    """Notes the package that has stopped top-level code, if any."""
    if not _sprag_extensions.record_missing(error, PROJECT, _sprag_packages.DECLARED, _sprag_packages.VENV):
        _record_unimportable(error)


def _record_unimportable(error: BaseException) -> None:
    """Records the library whose top-level code has raised this error, if the platform is the likely cause."""
    frames = [frame for frame, _ in traceback.walk_tb(error.__traceback__) if frame.f_code.co_name == "<module>"]
    frames = [frame for frame in frames if not frame.f_code.co_filename.startswith("/python/")]
    if not frames or not is_library(frames[-1].f_code.co_filename):
        return
    package = package_of(frames[-1])
    if isinstance(error, ImportError):
        # Without a name, the library has raised the error itself, as it does when it finds no system library.
        is_platform = error.name is None or error.name.partition(".")[0] in sys.stdlib_module_names | listed
    else:
        owners = _sprag_packages.providing([package])[:1]
        is_native = any(path.endswith(_sprag_extensions.NATIVE) for owner in owners for path in owner.files)
        is_platform = is_native or isinstance(error, UnavailableError)
    if is_platform and package not in listed:
        unimportable.setdefault(package, _first_line(error))
