"""Imports the handler, and decides which files the component needs at run time."""

import ast
import functools
import importlib
import os
import sys
from collections.abc import Iterator
from contextlib import suppress
from types import ModuleType

import _sprag_extensions
import _sprag_libraries
import _sprag_listed
import _sprag_network
import _sprag_packages
from _sprag_files import PROJECT, embed, opened
from _sprag_packages import DECLARED, VENV

# componentize-py mounts the directories that it is given under their position.
TIME_ZONES, STDLIB = "/3", "/python"
UNUSED_STDLIB = {"test", "idlelib", "tkinter", "turtledemo", "ensurepip", "pydoc_data", "venv"}
PATH_FUNCTIONS = {"open", "Path", "join", "joinpath", "with_name", "listdir", "files", "FileSystemLoader"}
# Compiling a module takes much longer than the rest of a build, so those that the SDK needs are loaded in advance.
PRELOADED = "_strptime asyncio base64 dataclasses datetime decimal hashlib json logging pathlib urllib.parse uuid"


def prepare() -> None:
    """Loads and embeds the parts that are the same for every handler."""
    for name in [*PRELOADED.split(), "componentize_py_async_support"]:
        importlib.import_module(name)
    roots = [*(f"{STDLIB}/{name}" for name in sorted(set(os.listdir(STDLIB)) - UNUSED_STDLIB)), "/world", "/bundled"]
    embed([*(path for root in roots for path in _walk(root) if path.endswith(".py")), *_walk(TIME_ZONES)])


def load(entry: str) -> ModuleType:
    """Imports the handler during the build."""
    preload_clients = _sprag_network.install()
    try:
        module = importlib.import_module(entry)
    except Exception as error:
        record_failure(error)
        if _sprag_extensions.missing:
            # Each attempt prepares an interpreter, so look for further extensions now.
            _sprag_extensions.import_native_dependencies(_scan(entry)[0])
        elif isinstance(error, ModuleNotFoundError) and error.name not in sys.stdlib_module_names:
            error.add_note("List dependencies in requirements.txt, or in [project] dependencies of pyproject.toml.")
        raise
    # Every message gets a fresh instance, so a module that is not loaded now is compiled again for each message.
    for name in libraries(entry):
        try:
            importlib.import_module(name)
        except Exception as error:
            # The import may be optional or never reached. If it is reached, it raises this error again.
            _sprag_extensions.record_missing(error, DECLARED)
    preload_clients()
    _sprag_libraries.preload()
    _sprag_extensions.import_native_dependencies(list(sys.modules))
    return module


def load_deferred(entry: str, preloaded: list[str]) -> ModuleType:
    """Imports the handler from the embedded files, when the host loads it."""
    preload_clients = _sprag_network.install()
    module = importlib.import_module(entry)
    for name in preloaded:
        # As in `load`, an import that is reached raises this error again.
        with suppress(Exception):
            importlib.import_module(name)
    preload_clients()
    _sprag_libraries.preload()
    return module


def record_failure(error: BaseException) -> None:
    """Notes the package that has stopped top-level code, if any."""
    if not _sprag_extensions.record_missing(error, PROJECT, DECLARED, VENV):
        _sprag_listed.record_unimportable(error)


def libraries(entry: str) -> list[str]:
    """The libraries that the handler's modules import anywhere, also inside functions."""
    return sorted(_scan(entry)[0])


def needed_files(entry: str) -> list[str]:
    return list(dict.fromkeys(_needed_files(_scan(entry)[1], set(sys.modules))))


def needed_files_at_load(entry: str) -> list[str]:
    """With other values, top-level code can import other packages, such as a backend that its settings name."""
    imports, names = _scan(entry)
    modules = {name.partition(".")[0] for name in [*sys.modules, *imports, *names]}
    # A database URL can choose this driver.
    if modules & {"django", "sqlalchemy"}:
        modules.add("psycopg")
    return list(dict.fromkeys([*_needed_files(names, modules), *sorted(opened)]))


def imports_workflows(entry: str) -> bool:
    """Whether one of the project's modules imports `sprag.workflow`. It runs none of them."""
    try:
        return "sprag.workflow" in _scan(entry)[0]
    except SyntaxError:
        # `load` reports this error, with the chain of imports that leads to it.
        return False


def _walk(path: str) -> Iterator[str]:
    if os.path.isfile(path):
        yield path
    for parent, directories, names in os.walk(path):
        directories[:] = [name for name in directories if name != "__pycache__"]
        yield from (f"{parent}/{name}" for name in names)


@functools.cache
def _scan(entry: str) -> tuple[set[str], set[str]]:
    """The libraries that the handler's modules import, and the path segments in their string literals."""
    libraries: set[str] = set()
    names: set[str] = set()
    pending, seen = [entry], {"sprag"}
    while pending:
        module = pending.pop()
        top = module.partition(".")[0]
        if module == "sprag.workflow":
            libraries.add(module)
        if top in seen:
            continue
        files = [path for end in ("", ".py") for path in _walk(f"{PROJECT}/{top}{end}") if path.endswith(".py")]
        if not files:
            libraries.add(module)
        for path in files:
            seen.add(top)
            with open(path, "rb") as file:
                tree = ast.parse(file.read(), path)
            for node in ast.walk(tree):
                if isinstance(node, ast.Import):
                    pending.extend(alias.name for alias in node.names)
                elif isinstance(node, ast.ImportFrom) and node.module and not node.level:
                    pending.extend([node.module, *(f"{node.module}.{alias.name}" for alias in node.names)])
                names.update(segment for text in _path_literals(node) for segment in text.split("/"))
    return libraries, names


def _path_literals(node: ast.AST) -> list[str]:
    """A bare word such as "data" is usually a key, so it counts only where a path is built."""
    operands: list[ast.expr] = []
    match node:
        case ast.Constant(value=str(text)) if ("." in text or "/" in text) and "://" not in text:
            return [text]
        case ast.BinOp(op=ast.Div()):
            operands = [node.right]
        case ast.Call(func=ast.Name(id=name) | ast.Attribute(attr=name)) if name in PATH_FUNCTIONS:
            operands = node.args
    return [item.value for item in operands if isinstance(item, ast.Constant) and isinstance(item.value, str)]


def _needed_files(names: set[str], modules: set[str]) -> Iterator[str]:
    # The project's directory may hold the host's configuration and secrets, which must stay out of the component.
    for name in os.listdir(PROJECT):
        has_data = name in names or os.path.exists(f"{PROJECT}/{name}/__init__.py")
        yield from (path for path in _walk(f"{PROJECT}/{name}") if has_data or path.endswith(".py"))
    # A virtual environment also holds development tools.
    for name in os.listdir(VENV):
        if name.removesuffix(".py") in modules:
            yield from _walk(f"{VENV}/{name}")
    # Libraries read their own metadata, and import some dependencies only when they are used.
    for distribution in _sprag_packages.providing(modules):
        if distribution.root == VENV:
            for name in {path.partition("/")[0] for path in distribution.files}:
                yield from _walk(f"{VENV}/{name}")
    yield from _walk(DECLARED)
