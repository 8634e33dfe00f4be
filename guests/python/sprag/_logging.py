"""Sends the `logging` module's records to the host's log."""

import logging
import sys

from . import log


class _HostHandler(logging.Handler):
    def emit(self, record: logging.LogRecord) -> None:
        levels = ((logging.ERROR, log.error), (logging.WARNING, log.warn), (logging.INFO, log.info))
        write = next((write for level, write in levels if record.levelno >= level), log.debug)
        try:
            write(self.format(record))
        except Exception:
            self.handleError(record)


def install() -> None:
    """Replaces console output, which would lose the level. The level is INFO unless the handler configured logging."""
    root, host = logging.getLogger(), _HostHandler()
    if not root.handlers and root.level == logging.WARNING:
        root.setLevel(logging.INFO)
    for handler in root.handlers[:]:
        if isinstance(handler, _HostHandler) or getattr(handler, "stream", None) in (sys.stdout, sys.stderr):
            host.setFormatter(handler.formatter)
            root.removeHandler(handler)
    root.addHandler(host)
