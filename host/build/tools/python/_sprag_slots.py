"""Replaces special methods of built-in types and sets reference counts, by writing to CPython 3.14's structures."""

import functools
import gc
import os
import struct
import sys
import weakref
from collections import OrderedDict
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import Context
from importlib import machinery, util
from types import CodeType, FunctionType
from typing import Any

_WORD = struct.Struct("n")
# Offsets in words: the slots of a type, `ob_type` of an object, and the hashes that objects cache.
_SLOTS = {"__hash__": 15, "__init__": 37}
_TYPE = 1
_TUPLE_HASH = 3
_WEAKREF_HASH = 4
_FROZENSET_HASH = 6
_NOT_CACHED = -1
# The offset of `ctx_vars`, the hash trie of a context.
_CONTEXT_VARIABLES = 3
# `_Py_IMMORTAL_INITIAL_REFCNT` on a 32-bit platform.
_IMMORTAL = 5 << 28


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


def make_immortal(objects: list[object]) -> None:
    """Stops the counting of their references (PEP 683). The count is an object's first field."""
    words = _memory[: len(_memory) // 4 * 4].cast("I")
    for address in map(id, objects):
        if words[address // 4] < _IMMORTAL:
            words[address // 4] = _IMMORTAL


def replace(base: type, name: str, method: Callable[..., object]) -> None:
    """Also affects the subclasses that share the base's implementation."""
    slot = _SLOTS[name]
    original = _read(base, slot)
    dispatcher = _read(type("Probe", (), {name: method}), slot)
    classes = [base]
    for cls in classes:
        classes += type.__subclasses__(cls)
    for cls in classes:
        if _read(cls, slot) == original:
            if name in vars(cls):
                _replace_attribute(cls, name, method)
            _write(cls, slot, dispatcher)


def _replace_attribute(cls: type, name: str, value: object) -> None:
    attributes = gc.get_referents(vars(cls))[0]
    _replaced.append(attributes[name])
    attributes[name] = value
    sys._clear_internal_caches()  # type: ignore[attr-defined,unused-ignore]


@contextmanager
def rehashing() -> Iterator[None]:
    """Keeps all existing dicts, sets and contexts valid when the block changes the hashes of their keys."""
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
    for context in _instances(objects, Context):
        _refill_context(context)


def _instances(objects: list[Any], cls: type) -> list[Any]:
    return [it for it in objects if issubclass(type(it), cls)]


def _has_object_keys(container: Any) -> bool:
    return any(type(key) not in (str, int, bytes) for key in container)


def _find_tuples(objects: list[Any]) -> list[tuple[Any, ...]]:
    """Includes those that the garbage collector does not track, such as constants and tuples of built-in types."""
    found = _instances(objects, tuple)
    codes = [function.__code__ for function in _instances(objects, FunctionType)]
    for code in codes:
        codes += _instances(list(code.co_consts), CodeType)
    parents = [*objects, [code.co_consts for code in codes]]
    while parents := [it for it in _instances(gc.get_referents(*parents), tuple) if it and not gc.is_tracked(it)]:
        found += parents
    return found


def _refill_context(context: Context) -> None:
    """A variable cannot be removed from a context, so this swaps its table with that of a new one."""
    refilled = Context()
    for variable, value in context.items():
        refilled.run(variable.set, value)
    outdated = _read(context, _CONTEXT_VARIABLES)
    _write(context, _CONTEXT_VARIABLES, _read(refilled, _CONTEXT_VARIABLES))
    _write(refilled, _CONTEXT_VARIABLES, outdated)


def _refill_frozenset(frozen: Any, members: list[object]) -> None:
    """A frozenset has the layout of a set."""
    cls = type(frozen)
    _write(frozen, _TYPE, id(set))
    set.__init__(frozen, members)
    _write(frozen, _TYPE, id(cls))
    _write(frozen, _FROZENSET_HASH, _NOT_CACHED)
