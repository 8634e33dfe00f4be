"""The handler's `config` table in `sprag.toml`. Needs the import in `wit/world.wit`."""

from typing import Optional

from wit_world.imports import config

from . import _arguments as _check


def get(key: str, default: Optional[str] = None) -> Optional[str]:
    """The value of this key: a string unchanged, any other value as JSON."""
    value = config.get(_check.to_text("key", key))
    return default if value is None else value


def all() -> dict[str, str]:
    """Every key with its value."""
    return dict(config.all())
