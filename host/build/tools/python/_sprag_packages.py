"""The installed distributions. `importlib.metadata` would load the `email` package into every snapshot to read them."""

import os
import re
from collections.abc import Iterable
from functools import cache, cached_property

# componentize-py mounts the directories that it is given under their position.
DECLARED, VENV = "/1", "/2"


def _normalize(name: str) -> str:
    return re.sub(r"[-_.]+", "-", name).lower()


class Distribution:
    def __init__(self, root: str, directory: str) -> None:
        self.root, self.directory = root, f"{root}/{directory}"
        self.name = _normalize(directory.partition("-")[0])
        self.version = directory.removesuffix(".dist-info").partition("-")[2]

    def _read(self, name: str) -> str:
        try:
            with open(f"{self.directory}/{name}", encoding="utf-8", errors="replace") as file:
                return file.read()
        except FileNotFoundError:
            return ""

    @cached_property
    def files(self) -> list[str]:
        """Paths relative to `root`, without scripts."""
        paths = (line.rsplit(",", 2)[0].strip('"') for line in self._read("RECORD").splitlines())
        return [path for path in paths if not path.startswith(("../", "/", "bin/")) and "__pycache__" not in path]

    @cached_property
    def modules(self) -> set[str]:
        """The names of the top-level modules and packages."""
        return {re.split(r"[./]", path)[0] for path in self.files if path.endswith((".py", ".so"))}

    @property
    def is_local(self) -> bool:
        """Whether it was installed from a directory, as a shared package is. The build goes through a wheel."""
        origin = self._read("direct_url.json")
        return '"dir_info"' in origin or "/python-wheel-" in origin

    def dependencies(self) -> list["Distribution"]:
        """The installed requirements, without those of extras."""
        lines = re.findall(r"^Requires-Dist: *([\w.-]+)(.*)", self._read("METADATA"), re.MULTILINE)
        names = (_normalize(name) for name, rest in lines if not re.search(r"\bextra *==", rest))
        return [installed()[name] for name in names if name in installed()]


@cache
def installed() -> dict[str, Distribution]:
    """Distributions by name. A declared one hides the virtual environment's, as it does on `sys.path`."""
    # An empty directory is not embedded.
    roots = filter(os.path.isdir, (VENV, DECLARED))
    entries = ((root, name) for root in roots for name in sorted(os.listdir(root)))
    found = (Distribution(root, name) for root, name in entries if name.endswith(".dist-info"))
    return {distribution.name: distribution for distribution in found}


def providing(modules: Iterable[str]) -> list[Distribution]:
    """The distributions that contain these modules, and all their dependencies."""
    names = {module.partition(".")[0] for module in modules}
    found = [distribution for distribution in installed().values() if distribution.modules & names]
    for distribution in found:
        found.extend(dependency for dependency in distribution.dependencies() if dependency not in found)
    return found
