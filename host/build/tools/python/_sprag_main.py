"""The entry point of the prepared interpreter, which contains the standard library but no handler.

componentize-py imports this module once. Each build then resumes the interpreter, calls `describe` to load
the handler, and saves the memory as the new component. If top-level code reads the environment, the build saves only
its files and bytecode. The host then runs it once, with the variables, and keeps the resulting memory.
"""

import importlib
import json
import os
import random
import sys
import traceback
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from types import ModuleType
from typing import Any, NoReturn

import _sprag_bundle
import _sprag_bytecode
import _sprag_environment
import _sprag_extensions
import _sprag_files
import _sprag_freeze
import _sprag_hashes
import _sprag_libraries
import _sprag_listed
import _sprag_packages
import _sprag_placeholders
import _sprag_scan
import _sprag_stdlib
import _sprag_survey
import _sprag_top_level
import _sprag_unavailable
import _sprag_workflows

_host: Any = importlib.import_module("componentize_py_runtime")
_types = importlib.import_module("wit_world.imports.types")
_context = importlib.import_module("wit_world.imports.context")
_results = importlib.import_module("componentize_py_types")

_INITIALIZE = "$sprag/initialize"
# What a pass of the build leaves for the one that defers top-level code.
_PLAN = "/build/plan.json"
# Another size would change the random numbers that running workflows have drawn.
_SEED_BYTES = 24

sys.dont_write_bytecode = True
_sprag_bundle.prepare()
_sprag_bytecode.install()
_sprag_extensions.install()
_sprag_hashes.install()
_sprag_libraries.install()
_sprag_stdlib.install()
_sprag_unavailable.install()


def _refuse_host_call(*_: object) -> NoReturn:
    raise RuntimeError("top-level code runs before any message and cannot call the host; move this into the handler")


@contextmanager
def _without_host() -> Iterator[None]:
    call_import, _host.call_import = _host.call_import, _refuse_host_call
    try:
        yield
    finally:
        _host.call_import = call_import


def _read_json(path: str) -> Any:
    with open(path, encoding="utf-8") as file:
        return json.load(file)


def _write_json(path: str, value: object) -> None:
    with open(path, "w", encoding="utf-8") as file:
        file.write(json.dumps(value))


def _format_error(error: BaseException) -> str:
    """The traceback without the frames of Sprag and of the import system."""
    report = traceback.TracebackException.from_exception(error)
    part: traceback.TracebackException | None = report
    while part:
        part.stack[:] = [it for it in part.stack if "/_sprag_" not in it.filename and "importlib" not in it.filename]
        part = part.__cause__ or part.__context__
    return "".join(report.format()).replace(f'File "{_sprag_files.PROJECT}/', 'File "')


def _print_warnings(warnings: Sequence[str]) -> None:
    print(*warnings, sep="\n", file=sys.stderr)


class _Program:
    """The handler's code, from a pass of the build until its top level has run."""

    def __init__(self, request: dict[str, Any]) -> None:
        #: The handler's `WitWorld`. None until top-level code has run.
        self.handler: Any = None
        self.unseeded: list[random.Random] = []
        self._entry: str = request["entry"]
        self._observer = _sprag_top_level.Observer(request["native_generators"])
        self._hashes = _sprag_hashes.IdentityHashes()
        self._preloaded: list[str] = []
        self._warned_in_build: set[tuple[str, int]] = set()
        # Libraries read it when they are imported.
        sys.argv[:] = [f"{self._entry}.py"]
        _sprag_bundle.remove_bindings(request["unused_imports"])
        _sprag_environment.install()
        _sprag_listed.install(request["unavailable"])
        # Hashing is slower with it, and only a replay needs it.
        self._has_hashes = request["needs_hashes"] or _sprag_bundle.imports_workflows(self._entry)
        if self._has_hashes:
            self._hashes.install()
            _sprag_workflows.install()

    def run_in_build(self, is_survey: bool) -> None:
        if is_survey:
            _sprag_survey.start()
        try:
            with (
                self._observer.watching(),
                _sprag_environment.watching(),
                _sprag_bytecode.caching(),
                _sprag_survey.preparing(),
            ):
                module = _sprag_bundle.load(self._entry)
            if _sprag_survey.errors:
                _sprag_environment.count_library_reads()
        except BaseException:
            _sprag_environment.count_library_reads()
            raise
        finally:
            self._write_report()
        # The build has to compile or report these, and discards this memory.
        if _sprag_listed.blocking_packages():
            raise ImportError(f"cannot import {', '.join(sorted(_sprag_listed.blocking_packages()))}")
        if _sprag_survey.is_started:
            files = _sprag_bundle.needed_files_at_load(self._entry)
            libraries = _sprag_scan.scan(self._entry).libraries
            _write_json(_PLAN, {"files": files, "libraries": libraries, "warned": list(self._observer.warnings)})
        else:
            _sprag_files.embed(_sprag_bundle.needed_files(self._entry))
            self._finish(module, self._write_report)

    def defer(self) -> None:
        plan = _read_json(_PLAN)
        self._preloaded = plan["libraries"]
        self._warned_in_build = {(path, line) for path, line in plan["warned"]}
        _sprag_bytecode.embed()
        _sprag_files.embed(plan["files"])

    def run_deferred(self) -> None:
        if self.handler is not None:
            return
        importlib.invalidate_caches()
        with _without_host():
            with self._observer.watching():
                module = _sprag_bundle.load_deferred(self._entry, self._preloaded)
            for place, warning in self._observer.warnings.items():
                if place not in self._warned_in_build:
                    print(warning, file=sys.stderr)
            if self._lacks_hashes():
                raise RuntimeError("the build did not find this handler's workflows; add `import sprag.workflow` to it")
            self._finish(module, _print_warnings)

    def report_refusals(self) -> None:
        """Only the host knows `ignore_refusals`, so what the build has found also waits for the load."""
        for name, text in self._observer.list_refusals():
            _context.refuse(name, text)

    def _lacks_hashes(self) -> bool:
        return "sprag.workflow" in sys.modules and not self._has_hashes

    def _write_report(self, later_warnings: Sequence[str] = ()) -> None:
        """`ImportReport` in python.rs reads this."""
        reads = _sprag_environment.reads
        refusals = [
            f'{text}. The handler loads only with ignore_refusals = ["{name}"]'
            for name, text in self._observer.list_refusals()
        ]
        warnings = [*self._observer.warnings.values(), *refusals, *later_warnings]
        # Later errors tend to follow from the first, and one that names a variable or a validation is expected.
        for error in _sprag_survey.errors[:1]:
            if type(error).__name__ != "ValidationError" and not any(name in str(error) for name in reads):
                text = "top-level code fails without its variables. If they are not the cause, it will not load."
                warnings.append(f"{text}\n{_format_error(error).rstrip()}")
        report = {
            "warnings": warnings,
            "missing": [
                {"module": module, "file": file, "is_required": is_required}
                for module, (file, is_required) in _sprag_extensions.missing.items()
            ],
            "unimportable": _sprag_listed.unimportable,
            "loaded": [module for module in _sprag_extensions.linked if module in sys.modules],
            "needs_hashes": self._lacks_hashes(),
            "has_refusals": bool(refusals),
            "is_survey": _sprag_survey.is_started,
            "environment_read": _sprag_environment.describe_read(),
        }
        _write_json("/build/report.json", report)

    def _finish(self, module: ModuleType, report: Callable[[Sequence[str]], None]) -> None:
        """Prepares the memory from which every message starts."""
        _sprag_placeholders.is_top_level = False
        self.handler = module.WitWorld()
        self.unseeded = list(self._observer.unseeded.values())
        if workflows := sys.modules.get("sprag._workflow_loop"):
            # The SDK seeds these again for each try of a step.
            workflows.generators.extend(it for it in self.unseeded if it not in workflows.generators)
        _sprag_packages.installed.cache_clear()
        _sprag_unavailable.unload()
        _sprag_freeze.freeze()
        warnings = _sprag_libraries.warnings
        if warm_up := getattr(self.handler, "_warm_up", None):
            empty_result = _results.Ok(None)
            _host.call_import = lambda *_: empty_result
            warnings += warm_up()
        if warnings:
            report(warnings)
        self._hashes.end_top_level()
        _sprag_bytecode.end_top_level()
        _sprag_freeze.fill_small_blocks()
        # Free heap space spares most messages from growing the memory, which makes their restore slower.
        bytes(2 << 20)


class WitWorld:
    """Forwards calls to the handler's class of the same name."""

    # componentize-py creates one instance per export.
    _program: _Program
    _is_seeded = False

    def describe(self) -> object:
        if hasattr(self, "_program"):
            self._program.run_deferred()
            return self._program.handler.describe()
        try:
            with _without_host():
                self._build()
        except BaseException:
            return _types.HandlerInfo([traceback.format_exc()])
        return _types.HandlerInfo([])

    def handle(self, message: Any) -> object:
        program = self._program
        # No real message has attempt 0.
        if message.event_type == _INITIALIZE and _context.attempt() == 0:
            return self._initialize(json.loads(message.body)["variables"])
        # Every message starts from the same snapshot, which includes the state of each generator.
        if not self._is_seeded:
            self._is_seeded = True
            for generator in program.unseeded:
                random.Random.seed(generator, int.from_bytes(os.urandom(_SEED_BYTES)))
            _sprag_stdlib.renew_process_id()
        return program.handler.handle(message)

    def _build(self) -> None:
        importlib.invalidate_caches()
        request = _read_json("/build/request.json")
        WitWorld._program = _Program(request)
        if request["pass"] == "defer":
            self._program.defer()
        else:
            self._program.run_in_build(is_survey=request["pass"] == "survey")

    def _initialize(self, variables: dict[str, str]) -> object:
        try:
            _sprag_environment.fill(variables)
            self._program.run_deferred()
            self._program.report_refusals()
        except BaseException as error:
            failure = _types.Failure_Failed(_types.Failed("exception", _format_error(error), None))
            raise _results.Err(failure) from None
        finally:
            # Every message would otherwise print the buffered text again.
            sys.stdout.flush()
            sys.stderr.flush()
        return _types.Success_Done()
