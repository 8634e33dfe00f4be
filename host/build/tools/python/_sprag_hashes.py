"""Gives a `set` the same order in every build and replay, so that a workflow can loop over one.

`hash_seed.rs` covers the values that are hashed by content. This module covers set literals, and the instances of the
handler's own classes that CPython would hash by address.
"""

import gc
import os
import sys
import weakref
from collections import Counter
from collections.abc import Callable
from importlib.machinery import SourceFileLoader
from types import CodeType
from typing import Any

from _sprag_top_level import is_own

_hash_address = object.__hash__


def install() -> None:
    if sys.flags.hash_randomization:
        raise RuntimeError("the interpreter has started without Sprag's hash seed")
    compile_source = SourceFileLoader.source_to_code

    def source_to_code(*arguments: Any, **options: Any) -> CodeType:
        return _sort_literals(compile_source(*arguments, **options))

    SourceFileLoader.source_to_code = source_to_code  # type: ignore[method-assign]


def _sort_literals(constant: Any) -> Any:
    """CPython rebuilds a set literal, in another order, if a loaded module has already interned one of its strings."""
    if type(constant) is frozenset:
        return frozenset(sorted(constant, key=repr))
    if type(constant) is CodeType:
        constants = tuple(map(_sort_literals, constant.co_consts))
        if any(new is not old for new, old in zip(constants, constant.co_consts, strict=True)):
            return constant.replace(co_consts=constants)
    return constant


class InstanceHashes:
    """Numbers each class's instances in the order in which they are first hashed.

    An address depends on all earlier allocations, including those of the steps that a replay skips."""

    def __init__(self) -> None:
        self._is_own_module: dict[str, bool] = {}
        self._counts: Counter[str] = Counter()
        #: By address: the hash, and a reference that keeps the entry valid.
        self._hashes: dict[int, tuple[int, object]] = {}
        self._hashed_in_step: set[int] | None = None

    def install(self) -> None:
        """Affects the classes that are defined later. A `__hash__` on each would change how dataclasses treat it."""
        hash_instance = self._hash
        attributes = gc.get_referents(vars(object))[0]
        attributes["__hash__"] = lambda instance: hash_instance(instance)
        sys._clear_internal_caches()  # type: ignore[attr-defined,unused-ignore]

    def run_step(self, step: Callable[[], object]) -> object:
        """Keeps a step from using up the function's numbers."""
        self._hashed_in_step = set()
        try:
            return step()
        finally:
            if self._hashed_in_step:
                gc.collect()
            # These objects have other hashes in a replay. The host replays after a step that draws 32 bytes at once.
            if self._hashed_in_step:
                os.urandom(32)
            self._hashed_in_step = None

    def _hash(self, instance: object) -> int:
        module = type(instance).__module__
        if module not in self._is_own_module:
            self._is_own_module[module] = is_own(getattr(sys.modules.get(module), "__file__", None) or "")
        if not self._is_own_module[module]:
            return _hash_address(instance)
        address = id(instance)
        if address not in self._hashes:
            self._hashes[address] = (self._next_hash(instance), self._watch(instance))
        return self._hashes[address][0]

    def _next_hash(self, instance: object) -> int:
        if self._hashed_in_step is not None:
            self._hashed_in_step.add(id(instance))
            return _hash_address(instance)
        name = type(instance).__qualname__
        self._counts[name] += 1
        return self._counts[name]

    def _watch(self, instance: object) -> object:
        """An object without weak references is kept alive, so that no other object gets its address."""
        address = id(instance)
        return weakref.ref(instance, lambda _: self._forget(address)) if type(instance).__weakrefoffset__ else instance

    def _forget(self, address: int) -> None:
        del self._hashes[address]
        if self._hashed_in_step:
            self._hashed_in_step.discard(address)
