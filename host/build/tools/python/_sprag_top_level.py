"""Watches the handler's top-level code, whose results the snapshot repeats for every message.

It warns of reads of the clock, refuses random data, and finds the generators that need a new seed for each message.
`sys.monitoring` sees calls of built-in methods such as `datetime.now`, and leaves no wrapper behind in the snapshot.
"""

import datetime
import functools
import linecache
import os
import random
import sys
import time
import traceback
import weakref
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from types import BuiltinFunctionType, CodeType, FrameType, MethodDescriptorType
from typing import Any

import _sprag_packages
from _sprag_files import PROJECT
from _sprag_guards import package_of

_CLOCK, _TIMER, _ENTROPY, _NATIVE = "the clock", "a timer", "random data", "native"
_SOURCES: dict[object, str] = {
    os.urandom: _ENTROPY,
    **dict.fromkeys([time.time, time.time_ns, time.clock_gettime, time.clock_gettime_ns], _CLOCK),
    **dict.fromkeys([time.monotonic, time.monotonic_ns, time.perf_counter, time.perf_counter_ns], _TIMER),
}
_CLOCK_BY_DEFAULT = {time.gmtime, time.localtime, time.ctime, time.asctime}
# These modules use the clock or entropy for log records, timeouts and scratch names, not for their callers' results.
_HARMLESS = {"logging", "tempfile", "asyncio", "threading", "queue", "_strptime"}
_HARMLESS |= {"billiard", "celery", "opentelemetry", "sympy"}
_LIBRARIES = (f"{_sprag_packages.DECLARED}/", f"{_sprag_packages.VENV}/")
_TOOL = 4

_monitoring: Any = sys.monitoring  # type: ignore[attr-defined,unused-ignore]


@functools.cache
def is_own(path: str) -> bool:
    """Whether the handler's author maintains this file: it is in the project or in a local package."""
    if not path.startswith((f"{PROJECT}/", *_LIBRARIES)):
        return False
    package = path.split("/")[2].partition(".")[0]
    return package != "sprag" and (path.startswith(f"{PROJECT}/") or _is_own_package(package))


def is_library(path: str) -> bool:
    return path.startswith(_LIBRARIES) and not is_own(path)


@functools.cache
def _is_own_package(name: str) -> bool:
    owners = [it for it in _sprag_packages.installed().values() if name in it.modules]
    return not owners or any(owner.is_local for owner in owners)


def location(path: str, line: int) -> str:
    return f"{_relative(path)}:{line}"


def _relative(path: str) -> str:
    return path.split("/", 2)[-1]


def _callers(frame: FrameType) -> list[FrameType]:
    """This frame and its callers, up to the top level of the module that is being imported."""
    frames = []
    for caller, _ in traceback.walk_stack(frame):
        if caller.f_code.co_filename.startswith("<frozen importlib") or package_of(caller) == "_sprag_survey":
            break
        frames.append(caller)
    return frames


class Observer:
    def __init__(self, native_generators: Iterable[str]) -> None:
        """`native_generators` are the extension modules that keep a random generator in their own memory."""
        self.warnings: dict[tuple[str, int], str] = {}
        #: The text of a refusal for each line that has drawn random data.
        self.draws: dict[tuple[str, int], str] = {}
        self.unseeded = weakref.WeakValueDictionary({id(random._inst): random._inst})  # type: ignore[attr-defined]
        self._unseeded_states: set[int] = set()
        self._native_generators = {part for name in native_generators for part in name.split(".")}

    @contextmanager
    def watching(self) -> Iterator[None]:
        events = _monitoring.events
        _monitoring.use_tool_id(_TOOL, "sprag")
        _monitoring.register_callback(_TOOL, events.CALL, self._on_call)
        _monitoring.register_callback(_TOOL, events.PY_RETURN, self._on_generator_method)
        for method in (random.Random.seed, random.Random.getstate, random.Random.setstate):
            _monitoring.set_local_events(_TOOL, method.__code__, events.PY_RETURN)
        _monitoring.set_events(_TOOL, events.CALL)
        try:
            yield
        finally:
            _monitoring.free_tool_id(_TOOL)

    def list_refusals(self) -> list[tuple[str, str]]:
        """Each one's name for `ignore_refusals`, and its text."""
        return [(f"entropy:{_relative(path)}", text) for (path, _), text in self.draws.items()]

    def _on_generator_method(self, code: CodeType, _offset: int, result: object) -> None:
        frame = sys._getframe(1)
        generator = frame.f_locals["self"]
        if code.co_name == "getstate":
            if id(generator) in self.unseeded:
                self._unseeded_states.add(hash(result))
            return
        if code.co_name == "setstate":
            is_unseeded = hash(random.Random.getstate(generator)) in self._unseeded_states
        else:
            is_unseeded = frame.f_locals["a"] is None or self._replace_arbitrary_seed(frame)
        if is_unseeded:
            self.unseeded[id(generator)] = generator
        else:
            self.unseeded.pop(id(generator), None)

    def _replace_arbitrary_seed(self, frame: FrameType) -> bool:
        """`seed(time.time())` asks for values that differ between runs, so it is treated like `seed()`."""
        caller = next(caller for caller, _ in traceback.walk_stack(frame) if caller.f_globals is not vars(random))
        path, line = caller.f_code.co_filename, caller.f_lineno
        if not self.draws.pop((path, line), None) and (path, line) not in self.warnings:
            return False
        self.warnings[path, line] = (
            f"{location(path, line)}: top-level code seeds a generator from the clock or random data. Sprag replaces "
            "this seed for every message. Remove the argument, or move the call into the handler."
            f"\n    {_source_line(path, line)}"
        )
        return True

    def _on_call(self, code: CodeType, _offset: int, function: Any, argument: object) -> object:
        while type(function) is functools.partial:
            function, argument = function.func, function.args[0] if function.args else argument
        source = None
        if type(function) in (BuiltinFunctionType, MethodDescriptorType):
            owner, name = getattr(function, "__self__", argument), function.__name__
            if name in ("random", "getrandbits") and issubclass(type(owner), random.Random):
                if id(owner) not in self.unseeded:
                    return None
                source = _ENTROPY
            elif name in ("now", "utcnow", "today") and isinstance(owner, type) and issubclass(owner, datetime.date):
                source = _CLOCK
            elif function in _CLOCK_BY_DEFAULT:
                if argument is not None and argument is not _monitoring.MISSING:
                    return None
                source = _CLOCK
            elif (getattr(function, "__module__", None) or "").partition(".")[0] in self._native_generators:
                source = _NATIVE
            else:
                source = _SOURCES.get(function)
        if source:
            self._report(source, _callers(sys._getframe(1)))
        # Watching every call in the libraries would multiply the time that they take to import.
        return None if source or is_own(code.co_filename) else _monitoring.DISABLE

    def _report(self, source: str, frames: list[FrameType]) -> None:
        own = [frame for frame in frames if is_own(frame.f_code.co_filename)]
        blamed, top = own[0] if own else frames[-1], frames[-1]
        between = {frame.f_globals.get("__name__", "").partition(".")[0] for frame in frames[: frames.index(blamed)]}
        path, line = blamed.f_code.co_filename, blamed.f_lineno
        found = self.draws if source == _ENTROPY else self.warnings
        if between & _HARMLESS or (source == _TIMER and between) or (path, line) in found:
            return
        # Libraries often note the time of their import. Random data is rarer, and tends to end up in identifiers.
        if not own and (source in (_CLOCK, _TIMER) or not path.startswith(_LIBRARIES)):
            return
        place = location(path, line)
        if top is not blamed and is_own(top.f_code.co_filename):
            place += f" (called from {location(top.f_code.co_filename, top.f_lineno)})"
        if source == _ENTROPY:
            remedy = "Move the call into the handler" if own else "Check that the package does not need a unique value"
            problem = "draws random data. It runs only once, so every message would get the same value"
            self.draws[path, line] = f"{place}: top-level code {problem}. {remedy}"
            return
        if source == _NATIVE:
            problem = "calls an extension that has its own random generator. If this call seeds it during the build,"
            problem += " every message gets the same random values"
        else:
            problem = f"reads {source}. It runs only once, so every message sees the same value"
        advice = "Move the call into the handler." if own else "Check that the package does not need a unique value."
        self.warnings[path, line] = f"{place}: top-level code {problem}. {advice}\n    {_source_line(path, line)}"


def _source_line(path: str, line: int) -> str:
    text = linecache.getline(path, line).strip()
    linecache.clearcache()
    return text
