"""Writes to the host's log, which adds the message's ids.

Arguments are formatted as by `logging` if they fit the placeholders, and otherwise as by `print`.
"""

from wit_world.imports.log import Level, write

from . import _arguments as _check
from . import _trial


def debug(text: object, *args: object) -> None:
    """Logs at the debug level."""
    _write(Level.DEBUG, text, args)


def info(text: object, *args: object) -> None:
    """Logs at the info level."""
    _write(Level.INFO, text, args)


def warn(text: object, *args: object) -> None:
    """Logs at the warning level."""
    _write(Level.WARN, text, args)


def error(text: object, *args: object) -> None:
    """Logs at the error level."""
    _write(Level.ERROR, text, args)


warning = warn


def _write(level: Level, text: object, args: tuple[object, ...]) -> None:
    if not _trial.is_active():
        write(level, _format(text, args))


def _format(text: object, args: tuple[object, ...]) -> str:
    """Formats like `logging` if the arguments fit the placeholders, and otherwise like `print`."""
    try:
        return _check.to_display(str(text) % args if args else text)
    except (TypeError, ValueError):
        return " ".join(map(_check.to_display, (text, *args)))
