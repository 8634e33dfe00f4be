"""The entry point of the prepared interpreter, which contains the standard library but no handler.

componentize-py imports this module once per world. Each build then resumes the interpreter, calls `describe` to load
the handler, and saves the memory as the new component.
"""

import gc
import importlib
import os
import random
import sys
import traceback
from typing import Any, NoReturn

import _sprag_bundle

_host: Any = importlib.import_module("componentize_py_runtime")
_types = importlib.import_module("wit_world.imports.types")

sys.dont_write_bytecode = True
_sprag_bundle.prepare()


def _refuse_host_call(*_: object) -> NoReturn:
    raise RuntimeError("top-level code runs during the build and cannot call the host; move this into the handler")


class WitWorld:
    """Forwards calls to the handler's class of the same name."""

    # componentize-py creates one instance per export.
    _handler: Any = None
    _is_seeded = False

    def describe(self) -> object:
        if self._handler is not None:
            return self._handler.describe()
        call_import, _host.call_import = _host.call_import, _refuse_host_call
        try:
            self._load()
        except BaseException:
            return _types.HandlerInfo([traceback.format_exc()])
        _host.call_import = call_import
        return _types.HandlerInfo([])

    def handle(self, message: object) -> object:
        # componentize-py seeds on the first call, which the build has already made.
        if not self._is_seeded:
            self._is_seeded = True
            random.seed(int.from_bytes(os.urandom(32)))
        return self._handler.handle(message)

    def _load(self) -> None:
        importlib.invalidate_caches()
        with open("/build/entry", encoding="utf-8") as entry:
            WitWorld._handler = _sprag_bundle.load(entry.read()).WitWorld()
        # A collection at run time would write to every object in the snapshot.
        gc.collect()
        gc.freeze()
        if warm_up := getattr(self._handler, "_warm_up", None):
            empty_result = sys.modules["componentize_py_types"].Ok(None)
            _host.call_import = lambda *_: empty_result
            warm_up()
        # Free heap space spares most messages from growing the memory, which prevents restoring their instance.
        bytes(2 << 20)
