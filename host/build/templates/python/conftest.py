"""Lets one pytest run cover several handlers. Put your own fixtures into tests/conftest.py.

Every handler has a module named `handler` and registers its functions in `sprag`, so each gets its own instance of
both, and of the shared packages that import `sprag`.
"""

import sys
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path
from types import FunctionType, ModuleType

import pytest

ROOT = Path(__file__).parent
# The directory with the package `sprag`: this handler's, or else the repository's.
SDK_PATHS = [ROOT, *(directory / "sprag-sdk/python" for directory in [ROOT, *ROOT.parents])]
SDK = next((path for path in SDK_PATHS if (path / "sprag/__init__.py").is_file()), ROOT)
PATHS = [ROOT, ROOT / "tests", SDK / "sprag/testing/bindings"]
# The conftest.py files of all handlers share this list. It holds the scope that is active, if any.
ACTIVE: list["HandlerScope"] = vars(pytest).setdefault("_sprag_scopes", [])


def imported_packages(module: ModuleType) -> set[str]:
    """The packages that a module of this repository refers to."""
    file = vars(module).get("__file__") or ""
    if not file or file.startswith((sys.prefix, sys.base_prefix)):
        return set()
    values = [value for value in vars(module).values() if issubclass(type(value), (ModuleType, FunctionType, type))]
    return {str(getattr(value, "__module__", value.__name__)).partition(".")[0] for value in values}


def sdk_dependants() -> set[str]:
    """The loaded packages that are bound to the loaded SDK, directly or through each other."""
    modules = [(name, module) for name, module in list(sys.modules.items()) if type(module) is ModuleType]
    imports = [(name.partition(".")[0], imported_packages(module)) for name, module in modules]
    found = {"sprag"}
    while added := {name for name, packages in imports if packages & found} - found:
        found |= added
    return found


class HandlerScope:
    def __init__(self) -> None:
        files = [file for path in PATHS for file in path.glob("*") if file.suffix == ".py" or any(file.glob("*.py"))]
        self.names = {"sprag", *(file.stem for file in files)} - {"conftest", *sys.stdlib_module_names}
        self.inactive: dict[str, ModuleType] = {}

    def swap_modules(self) -> None:
        self.names |= sdk_dependants() - {"conftest", "__main__"}
        loaded = [name for name in sys.modules if name.partition(".")[0] in self.names]
        removed = {name: sys.modules.pop(name) for name in loaded}
        sys.modules.update(self.inactive)
        self.inactive = removed

    def enter(self) -> None:
        if [self] != ACTIVE:
            if ACTIVE:
                ACTIVE[0].leave()
            ACTIVE.append(self)
            self.swap_modules()
            sys.path[:] = dict.fromkeys([*map(str, PATHS), str(SDK), *sys.path])
            if find_spec("psycopg"):
                # Prepares psycopg and registers sprag:// before the application's models are imported.
                import_module("sprag.testing")

    def leave(self) -> None:
        if [self] == ACTIVE:
            ACTIVE.clear()
            self.swap_modules()
            sys.path[:] = [path for path in sys.path if Path(path) not in PATHS]

    def select(self, path: Path) -> None:
        # A handler may be nested in another one.
        owner = next((it for it in [path, *path.parents] if it == ROOT or (it / "wit/world.wit").is_file()), None)
        if owner == ROOT:
            self.enter()
        else:
            self.leave()

    def pytest_collectstart(self, collector: pytest.Collector) -> None:
        self.select(collector.path)

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_setup(self, item: pytest.Item) -> None:
        self.select(item.path)


SCOPE = HandlerScope()
SCOPE.enter()


def pytest_configure(config: pytest.Config) -> None:
    config.pluginmanager.register(SCOPE)
