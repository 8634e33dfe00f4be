"""The settings with which a connection starts."""

import os
import re
from collections.abc import Mapping

_OPTION = re.compile(r"(?:-c\s*|--)([\w.-]+)=((?:\\.|\S)*)")
#: These describe the real connection, which is the host's.
_HOST_SETTINGS = re.compile(r"application_name|client_encoding|jit|idle_\w+|transaction_timeout|tcp_\w+")
_VARIABLES = {"datestyle": "PGDATESTYLE", "timezone": "PGTZ"}


def resolve_settings(options: str | None, server_settings: Mapping[str, object]) -> dict[str, str]:
    """Takes libpq's `options` and asyncpg's `server_settings`. Call it only in a run, as it reads variables."""
    text = os.environ.get("PGOPTIONS", "") if options is None else options
    given = [(name, re.sub(r"\\(.)", r"\1", value)) for name, value in _OPTION.findall(text)]
    given += [(name, os.environ[variable]) for name, variable in _VARIABLES.items() if os.environ.get(variable)]
    settings = {name.lower().replace("-", "_"): str(value) for name, value in [*given, *server_settings.items()]}
    return {name: value for name, value in settings.items() if not _HOST_SETTINGS.fullmatch(name)}
