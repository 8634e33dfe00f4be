"""Replaces special methods of built-in types, by writing to CPython 3.14's structures. It runs only during a build."""

import functools
import gc
import os
import struct
import sys
import weakref
from collections import OrderedDict
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from importlib import machinery, util
from typing import Any

_WORD = struct.Struct("n")
# Offsets in words: `tp_hash` and `tp_iter` of a type, `ob_type` of an object, and the hashes that objects cache.
_SLOTS = {"__hash__": 15, "__iter__": 27}
_TYPE = 1
_TUPLE_HASH = 3
_WEAKREF_HASH = 4
_FROZENSET_HASH = 6
_NOT_CACHED = -1


def _load_memory() -> memoryview:
    """`startup.rs` generates this extension module."""
    if sys.version_info[:2] != (3, 14):
        raise RuntimeError("the offsets in _sprag_slots.py are those of CPython 3.14")
    name = "_sprag_startup"
    path = f"{os.path.dirname(__file__)}/startup/{name}{machinery.EXTENSION_SUFFIXES[0]}"
    spec = machinery.ModuleSpec(name, machinery.ExtensionFileLoader(name, path), origin=path)
    return util.module_from_spec(spec).memory


_memory = _load_memory()
# Specialised bytecode can refer to a replaced method without owning it.
_replaced: list[object] = []


def _read(target: object, offset: int) -> int:
    return _WORD.unpack_from(_memory, id(target) + offset * _WORD.size)[0]


def _write(target: object, offset: int, value: int) -> None:
    _WORD.pack_into(_memory, id(target) + offset * _WORD.size, value)


def replace(base: type, name: str, method: Callable[[Any], object], exempt: tuple[type, ...] = ()) -> None:
    """Also affects the subclasses that share the base's implementation."""
    slot = _SLOTS[name]
    original = _read(base, slot)
    dispatcher = _read(type("Probe", (), {name: method}), slot)
    classes = [base]
    for cls in classes:
        classes += type.__subclasses__(cls)
    for cls in classes:
        if _read(cls, slot) == original and cls not in exempt:
            attributes = gc.get_referents(vars(cls))[0]
            if name in attributes:
                _replaced.append(attributes[name])
                attributes[name] = method
                sys._clear_internal_caches()  # type: ignore[attr-defined,unused-ignore]
            _write(cls, slot, dispatcher)


@contextmanager
def rehashing() -> Iterator[None]:
    """Keeps all existing dicts and sets valid when the block changes the hashes of their keys."""
    for cache in _instances(gc.get_objects(), functools._lru_cache_wrapper):
        cache.cache_clear()
    gc.collect()
    objects = gc.get_objects()
    tuples = _find_tuples(objects)
    references = [it for it in _instances(objects, weakref.ref) if it() is not None]
    dicts = [(it, list(it.items())) for it in _instances(objects, dict) if _has_object_keys(it)]
    sets = [(it, list(it)) for it in _instances(objects, set) if _has_object_keys(it)]
    frozensets = [(it, list(it)) for it in _instances(objects, frozenset) if _has_object_keys(it)]
    yield
    # A frozenset's hash follows from the hashes that it has stored, so each level of nesting takes another round.
    previous = None
    while previous != (hashes := [hash(it) for it, _ in frozensets]):
        previous = hashes
        for value in tuples:
            _write(value, _TUPLE_HASH, _NOT_CACHED)
        for reference in references:
            _write(reference, _WEAKREF_HASH, _NOT_CACHED)
        for frozen, members in frozensets:
            _refill_frozenset(frozen, members)
    for container, members in sets:
        set.__init__(container, members)
    for container, items in dicts:
        base: Any = OrderedDict if isinstance(container, OrderedDict) else dict
        base.clear(container)
        base.update(container, items)


def _instances(objects: list[Any], cls: type) -> list[Any]:
    return [it for it in objects if issubclass(type(it), cls)]


def _has_object_keys(container: Any) -> bool:
    return any(type(key) not in (str, int, bytes) for key in container)


def _find_tuples(objects: list[Any]) -> list[tuple[Any, ...]]:
    """Includes those that the garbage collector does not track, such as tuples of built-in types."""
    found = _instances(objects, tuple)
    parents = objects
    while parents := [it for it in _instances(gc.get_referents(*parents), tuple) if it and not gc.is_tracked(it)]:
        found += parents
    return found


def _refill_frozenset(frozen: Any, members: list[object]) -> None:
    """A frozenset has the layout of a set."""
    cls = type(frozen)
    _write(frozen, _TYPE, id(set))
    set.__init__(frozen, members)
    _write(frozen, _TYPE, id(cls))
    _write(frozen, _FROZENSET_HASH, _NOT_CACHED)
