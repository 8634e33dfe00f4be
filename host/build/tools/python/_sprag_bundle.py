"""Imports the handler, and decides which files the component needs at run time."""

import importlib
import os
import pkgutil
import sys
from collections.abc import Iterator
from types import ModuleType

import _sprag_extensions
import _sprag_libraries
import _sprag_listed
import _sprag_network
import _sprag_packages
from _sprag_files import PROJECT, embed, opened, walk
from _sprag_packages import DECLARED, VENV
from _sprag_scan import scan

# componentize-py mounts the directories that it is given under their position.
TIME_ZONES, STDLIB = "/3", "/python"
UNUSED_STDLIB = {"test", "idlelib", "tkinter", "turtledemo", "ensurepip", "pydoc_data", "venv"}
# Compiling a module takes much longer than the rest of a build, so those that the SDK needs are loaded in advance.
PRELOADED = "_strptime asyncio base64 dataclasses datetime decimal hashlib json logging pathlib urllib.parse uuid"
_BINDINGS = "wit_world.imports"


def prepare() -> None:
    """Loads and embeds the parts that are the same for every handler."""
    for name in [*PRELOADED.split(), "encodings.utf_8_sig", "componentize_py_async_support"]:
        importlib.import_module(name)
    bindings = importlib.import_module(_BINDINGS)
    for module in pkgutil.iter_modules(bindings.__path__):
        importlib.import_module(f"{_BINDINGS}.{module.name}")
    # All are loaded, so one that `remove_bindings` drops is not found again.
    bindings.__path__ = []
    roots = [*(f"{STDLIB}/{name}" for name in sorted(set(os.listdir(STDLIB)) - UNUSED_STDLIB)), "/world", "/bundled"]
    embed([*(path for root in roots for path in walk(root) if path.endswith(".py")), *walk(TIME_ZONES)])


def remove_bindings(interfaces: list[str]) -> None:
    """The interpreter has bindings for every interface, and a handler may import only those of its own world."""
    for interface in interfaces:
        name = "wasi_http_types" if interface == "wasi:http/types" else interface.partition("/")[2].replace("-", "_")
        if sys.modules.pop(f"{_BINDINGS}.{name}", None):
            delattr(sys.modules[_BINDINGS], name)


def load(entry: str) -> ModuleType:
    """Imports the handler during the build."""
    preload_clients = _sprag_network.install()
    try:
        module = importlib.import_module(entry)
    except Exception as error:
        _sprag_listed.record_failure(error)
        if type(error) is ModuleNotFoundError and error.name not in sys.stdlib_module_names:
            error.add_note("List dependencies in requirements.txt, or in [project] dependencies of pyproject.toml.")
            error.add_note("If the handler does not use this one, list it in [tool.sprag] unavailable-packages.")
        raise
    _preload(scan(entry).libraries)
    preload_clients()
    _sprag_extensions.import_native_dependencies(list(sys.modules))
    return module


def load_deferred(entry: str, libraries: list[str]) -> ModuleType:
    """Imports the handler from the embedded files, when the host loads it."""
    preload_clients = _sprag_network.install()
    module = importlib.import_module(entry)
    _preload(libraries)
    preload_clients()
    return module


def _preload(libraries: list[str]) -> None:
    """Every message gets a fresh instance, so a module that is not loaded now is compiled again for each message."""
    failed = set()
    for name in libraries:
        if name.rpartition(".")[0] in failed:
            continue
        try:
            __import__(name)
        except Exception as error:
            # The import may be optional or never reached. If it is reached, it raises this error again.
            _sprag_extensions.record_missing(error, DECLARED)
            failed.add(name)
    _sprag_libraries.preload()


def needed_files(entry: str) -> list[str]:
    return list(dict.fromkeys(_needed_files(scan(entry).data, set(sys.modules))))


def needed_files_at_load(entry: str) -> list[str]:
    """With other values, top-level code can import other packages, such as a backend that its settings name."""
    found = scan(entry)
    modules = {name.partition(".")[0] for name in [*sys.modules, *found.libraries, *found.named_packages]}
    # A database URL can choose one of these drivers.
    if modules & {"django", "sqlalchemy"}:
        modules.update(["asyncpg", "psycopg", "psycopg2"])
    return list(dict.fromkeys([*_needed_files(found.data, modules), *sorted(opened)]))


def imports_workflows(entry: str) -> bool:
    """Whether one of the project's modules imports `sprag.workflow`. It runs none of them."""
    try:
        return "sprag.workflow" in scan(entry).libraries
    except SyntaxError:
        # `load` reports this error, with the chain of imports that leads to it.
        return False


def _needed_files(data: list[str], modules: set[str]) -> Iterator[str]:
    # The project's directory may hold the host's configuration and secrets, which must stay out of the component.
    for name in os.listdir(PROJECT):
        has_data = name in data or os.path.exists(f"{PROJECT}/{name}/__init__.py")
        yield from (path for path in walk(f"{PROJECT}/{name}") if has_data or path.endswith(".py"))
    # A virtual environment also holds development tools.
    for name in os.listdir(VENV):
        if name.removesuffix(".py") in modules:
            yield from walk(f"{VENV}/{name}")
    # Libraries read their own metadata, and import some dependencies only when they are used.
    for distribution in _sprag_packages.providing(modules):
        if distribution.root == VENV:
            for name in {path.partition("/")[0] for path in distribution.files}:
                yield from walk(f"{VENV}/{name}")
    yield from walk(DECLARED)
