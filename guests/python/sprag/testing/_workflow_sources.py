"""The random numbers and monotonic clocks of a workflow's function, which must repeat in a replay."""

import os
import random
import sys
import time
import uuid
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import Any
from unittest.mock import patch

from .._net import traffic
from ._run import Run, current_for


@contextmanager
def repeatable_sources(run: Run, seed: str) -> Iterator[None]:
    """Outside a step, replaces the sources of random bytes and monotonic time. `time-machine` does the wall clock."""
    stream = random.Random(f"bytes {seed}")

    def sleep(seconds: float) -> None:
        if seconds > 0:
            current_for("call time.sleep in place of w.sleep")

    def draw(size: int) -> bytes:
        # The frame in between is that of `_outside_step`.
        if sys._getframe(2).f_code is not uuid.uuid4.__code__:
            current_for("draw random bytes")
        return stream.randbytes(size)

    replacements: list[tuple[Any, str, Any]] = [
        (os, "urandom", draw),
        (random, "_urandom", draw),
        (time, "sleep", sleep),
        (time, "monotonic", lambda: time.time()),
        (time, "perf_counter", lambda: time.time()),
    ]
    with ExitStack() as stack:
        stack.callback(random.setstate, random.getstate())
        random.seed(seed)
        for module, name, replacement in replacements:
            stack.enter_context(patch.object(module, name, _outside_step(run, replacement, getattr(module, name))))
        yield


def _outside_step(run: Run, replacement: Any, original: Any) -> Any:
    # The test's other threads have no traffic, and keep the originals.
    return lambda *arguments: (replacement if run.is_outside_step and traffic.current() else original)(*arguments)
