"""Watches what a workflow's function takes from outside its journal: random values and environment variables.

Every step starts from the function's memory. A pool of random bytes, a counter or a generator in that memory would
therefore give all steps the same ids. This module follows the SDK's calls of the host, so it works with every version
of the SDK.
"""

import importlib
import os
import random
import sys
import uuid
import weakref
from collections.abc import Iterator
from typing import Any

import _sprag_refusals
import _sprag_stdlib
from _sprag_environment import _Environment

_host: Any = importlib.import_module("wit_world.imports.workflow")
_get_task = _host.get_task
_environ, _environb = os.environ, os.environb
_urandom = os.urandom
_seed = random.Random.seed
_setstate = random.Random.setstate

_SEED_BYTES = 32

# As opposed to a step, a plain handler or top-level code. The host undoes it before the instance runs anything else.
_is_in_function = False
# The generators that the function has created without a seed. Hashing one would change the order of later sets.
_unseeded: weakref.WeakValueDictionary[int, random.Random] = weakref.WeakValueDictionary()


def install() -> None:
    """Precedes the handler's imports, which can keep a reference to `os.urandom`."""
    _host.get_task = _begin_task
    for module, name in [("os", "urandom"), ("posix", "urandom"), ("random", "_urandom")]:
        # Like a built-in function, a static method does not bind `self` when a class keeps it as an attribute.
        setattr(sys.modules[module], name, staticmethod(_draw))


def _begin_task() -> object:
    global _is_in_function
    task = _get_task()
    _is_in_function = not isinstance(task, _host.Task_RunStep)
    if isinstance(task, _host.Task_Start):
        _watch_instance()
    elif not _is_in_function:
        _sprag_stdlib.renew_process_id()
        for generator in _unseeded.values() if _unseeded else ():
            _seed(generator, int.from_bytes(_urandom(_SEED_BYTES)))
    return task


def _watch_instance() -> None:
    """The host undoes this before the instance runs anything else, so plain handlers do not pay for it."""
    random.Random.seed = _watch_seed  # type: ignore[method-assign]
    random.Random.setstate = _watch_setstate  # type: ignore[method-assign]
    # Contract 0.1.6 lacks this function.
    if hasattr(_host, "note_variable_read"):
        _environ.__class__ = _environb.__class__ = _FunctionEnvironment


def _draw(size: int, /) -> bytes:
    # `uuid4` keeps none of its bytes.
    if _is_in_function and sys._getframe(1).f_code is not uuid.uuid4.__code__:
        _refuse_draw()
    return _urandom(size)


def _refuse_draw() -> None:
    if hasattr(_host, "check_random_bytes"):
        place = _sprag_refusals.find_place()
        _host.check_random_bytes("os.urandom or secrets" + (f" (at {place})" if place else ""))
    else:
        # Contract 0.1.6 lacks that function.
        text = "a workflow cannot draw random bytes outside a step; move that code into a step"
        _sprag_refusals.report("random-bytes", text)


def _watch_seed(self: random.Random, a: Any = None, version: int = 2) -> None:
    _seed(self, a, version)
    if a is None and _is_in_function:
        _unseeded[id(self)] = self
    else:
        _unseeded.pop(id(self), None)


def _watch_setstate(self: random.Random, state: tuple[Any, ...]) -> None:
    _setstate(self, state)
    _unseeded.pop(id(self), None)


def _note_read(key: Any = None) -> None:
    """Without a key, the code reads all variables."""
    if _is_in_function:
        _host.note_variable_read(None if key is None else os.fsencode(key).decode(errors="replace"))


class _FunctionEnvironment(_Environment):
    def get(self, key: Any, default: Any = None) -> Any:
        _note_read(key)
        return super().get(key, default)

    def __getitem__(self, key: Any) -> Any:
        _note_read(key)
        return super().__getitem__(key)

    def __iter__(self) -> Iterator[Any]:
        _note_read()
        return super().__iter__()

    def __len__(self) -> int:
        _note_read()
        return super().__len__()

    def __repr__(self) -> str:
        _note_read()
        return super().__repr__()
