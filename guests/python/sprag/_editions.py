"""Loads the modules of `_edition2026`, which only a project of that edition has."""

import sys
from importlib import import_module
from importlib.util import find_spec
from typing import Any

_PACKAGE = f"{__package__}._edition2026"


def load_2026(name: str) -> Any:
    module = f"{_PACKAGE}.{name}"
    if module not in sys.modules and not has_2026():
        raise ImportError(
            "this copy of the SDK lacks the code of edition 2026. Set that edition in pyproject.toml, and run "
            "`sprag build --update-sdk`"
        )
    return import_module(module)


def preload_2026(name: str) -> None:
    """Puts the module into a component's snapshot. The build removes the package for later editions."""
    if sys.platform == "wasi" and has_2026():
        load_2026(name)


def has_2026() -> bool:
    spec = find_spec(_PACKAGE)
    # A directory that has only `__pycache__` left is a namespace package, without an origin.
    return spec is not None and spec.origin is not None
