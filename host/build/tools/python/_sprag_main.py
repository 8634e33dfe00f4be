"""The entry point of the prepared interpreter, which contains the standard library but no handler.

componentize-py imports this module once per world. Each build then resumes the interpreter, calls `describe` to load
the handler, and saves the memory as the new component.
"""

import importlib
import json
import os
import random
import sys
import traceback
from typing import Any, NoReturn

import _sprag_bundle
import _sprag_extensions
import _sprag_freeze
import _sprag_hashes
import _sprag_packages
import _sprag_stdlib
import _sprag_top_level
import _sprag_unavailable

_host: Any = importlib.import_module("componentize_py_runtime")
_types = importlib.import_module("wit_world.imports.types")

# The host drops a workflow's instance after every step once it has drawn 32 bytes at once.
_SEED_BYTES = 24

sys.dont_write_bytecode = True
_sprag_bundle.prepare()
_sprag_extensions.install()
_sprag_hashes.install()
_sprag_stdlib.install()
_sprag_unavailable.install()


def _refuse_host_call(*_: object) -> NoReturn:
    raise RuntimeError("top-level code runs during the build and cannot call the host; move this into the handler")


def _write_report(warnings: list[str], needs_hashes: bool = False) -> None:
    """`ImportReport` in python.rs reads this."""
    missing = [
        {"module": module, "file": file, "is_required": is_required}
        for module, (file, is_required) in _sprag_extensions.missing.items()
    ]
    loaded = [module for module in _sprag_extensions.linked if module in sys.modules]
    with open("/build/report.json", "w", encoding="utf-8") as report:
        json.dump({"warnings": warnings, "missing": missing, "loaded": loaded, "needs_hashes": needs_hashes}, report)


class WitWorld:
    """Forwards calls to the handler's class of the same name."""

    # componentize-py creates one instance per export.
    _handler: Any = None
    _is_seeded = False
    _unseeded: list[random.Random] = []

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
        # Every message starts from the same snapshot, which includes the state of each generator.
        if not self._is_seeded:
            self._is_seeded = True
            for generator in self._unseeded:
                random.Random.seed(generator, int.from_bytes(os.urandom(_SEED_BYTES)))
            _sprag_stdlib.process_id = int.from_bytes(os.urandom(4)) // 4 + 2
        return self._handler.handle(message)

    def _load(self) -> None:
        importlib.invalidate_caches()
        with open("/build/request.json", encoding="utf-8") as file:
            request = json.load(file)
        entry = request["entry"]
        # Libraries read both when they are imported.
        sys.argv[:], os.environ["HOME"] = [f"{entry}.py"], "/nonexistent"
        observer = _sprag_top_level.Observer(request["native_generators"])
        hashes = _sprag_hashes.IdentityHashes()
        try:
            # Hashing is slower with it, and only a replay needs it.
            has_hashes = request["needs_hashes"] or _sprag_bundle.imports_workflows(entry)
            if has_hashes:
                hashes.install()
            with observer.watching():
                module = _sprag_bundle.load(entry)
            sources = filter(_sprag_top_level.is_own, _sprag_bundle.source_files(entry))
            warnings = [*observer.warnings.values(), *_sprag_top_level.environment_warnings(sources)]
            _write_report(warnings, needs_hashes="sprag.workflow" in sys.modules and not has_hashes)
        except BaseException:
            _write_report([])
            raise
        WitWorld._handler, WitWorld._unseeded = module.WitWorld(), list(observer.unseeded.values())
        if workflows := sys.modules.get("sprag._workflow_loop"):
            # Smaller seeds are safe only because the SDK keeps each of these generators apart from a workflow's steps.
            workflows.generators.extend(it for it in WitWorld._unseeded if it not in workflows.generators)
            vars(workflows).update(run_step=hashes.run_step, hash_checksum=hashes.checksum)
        _sprag_packages.installed.cache_clear()
        _sprag_unavailable.unload()
        _sprag_freeze.freeze()
        if warm_up := getattr(self._handler, "_warm_up", None):
            empty_result = sys.modules["componentize_py_types"].Ok(None)
            _host.call_import = lambda *_: empty_result
            warm_up()
        hashes.end_top_level()
        _sprag_freeze.fill_small_blocks()
        # Free heap space spares most messages from growing the memory, which makes their restore slower.
        bytes(2 << 20)
