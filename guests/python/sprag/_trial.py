"""Refuses the effects of the tasks and timers that a run has left behind, while `_unawaited` tries them."""

import io
import math
import os
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, redirect_stderr, redirect_stdout
from functools import cache
from threading import get_ident
from typing import Any

from . import _refusals

_FILE_EVENTS = {f"os.{name}" for name in ("link", "mkdir", "remove", "rename", "rmdir", "symlink", "truncate")}
#: The clocks that a trial moves forward. Each also has a form with `_ns`.
_CLOCKS = ("time", "monotonic", "perf_counter")

#: By thread, as a unit test's other threads are not part of the run.
_active: dict[int, "Trial"] = {}


class EffectRefused(BaseException):
    """Not an `Exception`, so that no code retries the effect."""


class Trial:
    def __init__(self, find_timer: Callable[[], str]) -> None:
        """`find_timer` names the running timer, for an effect that has no line of the handler in its stack."""
        self.has_refused = False
        #: The seconds by which the clocks are ahead while it runs.
        self.skipped = 0.0
        self._find_timer = find_timer

    @contextmanager
    def running(self) -> Iterator[None]:
        _watch_files()
        _active[get_ident()] = self
        try:
            with _shifted_clocks(), redirect_stdout(io.StringIO()), redirect_stderr(io.StringIO()):
                yield
        finally:
            del _active[get_ident()]

    def refuse(self, effect: str) -> None:
        text = f"a sleeping task or a timer would {effect} after the handler has returned"
        if not self.has_refused:
            self.has_refused = True
            place = _refusals.find_place() or self._find_timer()
            _refusals.report("timer", f"{text}; await it, cancel it, or use sprag.set_timer", place)
        raise EffectRefused(text)


def is_active() -> bool:
    return bool(_active) and get_ident() in _active


def check(effect: str) -> None:
    """Precedes each effect."""
    if is_active():
        _active[get_ident()].refuse(effect)


@contextmanager
def _shifted_clocks() -> Iterator[None]:
    """A debounce starts another timer until the clock shows that its delay has passed."""
    clocks = {name: getattr(time, name) for clock in _CLOCKS for name in (clock, f"{clock}_ns")}
    for name, clock in clocks.items():
        setattr(time, name, _shift(clock, is_nanoseconds=name.endswith("_ns")))
    try:
        yield
    finally:
        for name, clock in clocks.items():
            setattr(time, name, clock)


def _shift(clock: Callable[[], float], *, is_nanoseconds: bool) -> Callable[[], float]:
    def read() -> float:
        seconds = _active[get_ident()].skipped if is_active() else 0.0
        return clock() + (math.ceil(seconds * 1e9) if is_nanoseconds else seconds)

    return read


@cache
def _watch_files() -> None:
    """An audit hook cannot be removed, so only a run that leaves a timer behind adds it."""
    sys.addaudithook(_check_file_event)


def _check_file_event(event: str, arguments: tuple[Any, ...]) -> None:
    if not is_active():
        return
    is_change = event in _FILE_EVENTS or (event == "open" and arguments[2] & (os.O_WRONLY | os.O_RDWR))
    # An import may write bytecode.
    if is_change and _refusals.is_enforced():
        check("change a file")
