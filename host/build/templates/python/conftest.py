"""Lets one pytest run cover several handlers. Put your own fixtures into tests/conftest.py.

Every handler has modules named `handler` and `sprag`, so this handler's are importable only during its own tests.
"""

import sys
from pathlib import Path
from types import FunctionType, ModuleType

import pytest

ROOT = Path(__file__).parent
PATHS = [ROOT, ROOT / "tests", ROOT / "sprag/testing/bindings"]
# The conftest.py files of all handlers share this list. It holds the scope that is active, if any.
ACTIVE: list["HandlerScope"] = vars(pytest).setdefault("_sprag_scopes", [])


def imports_sdk(module: ModuleType) -> bool:
    """Whether a shared package is bound to this handler's copy of the SDK."""
    file = vars(module).get("__file__") or ""
    if not file or file.startswith((sys.prefix, sys.base_prefix)):
        return False
    values = [value for value in vars(module).values() if issubclass(type(value), (ModuleType, FunctionType, type))]
    return any(str(getattr(value, "__module__", value.__name__)).partition(".")[0] == "sprag" for value in values)


class HandlerScope:
    def __init__(self) -> None:
        files = [file for path in PATHS for file in path.glob("*") if file.suffix == ".py" or any(file.glob("*.py"))]
        self.names = {file.stem for file in files} - {"conftest", *sys.stdlib_module_names}
        self.inactive: dict[str, ModuleType] = {}
        self.preloaded: set[str] = set()

    def swap_modules(self) -> None:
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
            self.preloaded = set(sys.modules)
            sys.path[:0] = map(str, PATHS)

    def leave(self) -> None:
        if [self] == ACTIVE:
            ACTIVE.clear()
            added = [(name, sys.modules[name]) for name in sys.modules.keys() - self.preloaded]
            self.names |= {name.partition(".")[0] for name, it in added if type(it) is ModuleType and imports_sdk(it)}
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
