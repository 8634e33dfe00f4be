"""Gives a `set` the same order in every build and replay, so that a workflow can loop over one.

`startup.rs` covers the values that are hashed by content. This module covers set literals, and the objects that
CPython would hash by address.
"""

import builtins
import cmath
import dataclasses
import dis
import gc
import math
import operator
import os
import sys
import types
import weakref
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from contextvars import ContextVar
from decimal import Decimal
from importlib.machinery import SourceFileLoader
from types import CodeType, FrameType
from typing import Any, ParamSpec, TypeVar, TypeVarTuple

import _sprag_set_copies
import _sprag_slots
from _sprag_top_level import is_own

_hash_address = object.__hash__
_iterate_set = set.__iter__
_iterate_frozenset = frozenset.__iter__
_pop = set.pop
# These bypass a metaclass, whose code might hash the class again.
_class_name = vars(type)["__qualname__"].__get__
_class_attributes = vars(type)["__dict__"].__get__
_weakref_offset = vars(type)["__weakrefoffset__"].__get__

_NAMED_TYPES = (types.MethodDescriptorType, types.WrapperDescriptorType, ParamSpec, TypeVar, TypeVarTuple)
# A rename can change the hash of their instances.
_RENAMEABLE_TYPES = (type, types.FunctionType, types.MethodType, types.ModuleType, types.GenericAlias, ContextVar)
_SCALAR_TYPE_IDS = frozenset(map(id, (str, int, float, bytes, bool, types.NoneType)))
_ID_REPLACEMENT = "_sprag_id"
_MIN_SWEEP_SIZE = 64


def install() -> None:
    if sys.flags.hash_randomization:
        raise RuntimeError("the interpreter has started without Sprag's hash seed")
    _transform_constants(_sort_literal)


def _transform_constants(transform: Callable[[Any], Any]) -> None:
    """Applies to the constants of every module that is compiled later, including its functions' code."""
    compile_source = SourceFileLoader.source_to_code

    def visit(constant: Any) -> Any:
        if type(constant) is CodeType:
            constants = tuple(map(visit, constant.co_consts))
            if any(new is not old for new, old in zip(constants, constant.co_consts, strict=True)):
                constant = constant.replace(co_consts=constants)
        return transform(constant)

    def source_to_code(*arguments: Any, **options: Any) -> CodeType:
        return visit(compile_source(*arguments, **options))

    SourceFileLoader.source_to_code = source_to_code  # type: ignore[method-assign]


def _sort_literal(constant: Any) -> Any:
    """CPython rebuilds a set literal, in another order, if a loaded module has already interned one of its strings."""
    return frozenset(sorted(constant, key=repr)) if type(constant) is frozenset else constant


def _replace_id(code: Any) -> Any:
    """Covers `def __hash__(self): return id(self)`, with or without `hash(...)`."""
    if type(code) is not CodeType or code.co_name != "__hash__" or set(code.co_names) - {"hash"} != {"id"}:
        return code
    if any(it.opname == "LOAD_ATTR" for it in dis.get_instructions(code)):
        return code
    return code.replace(co_names=tuple(_ID_REPLACEMENT if name == "id" else name for name in code.co_names))


def _stable_name(value: Any) -> str | None:
    """None for instances, lambdas and closures, of which many can have the same name."""
    cls = type(value)
    if issubclass(cls, type):
        return _class_name(value)
    if cls is types.FunctionType:
        return None if "<" in value.__qualname__ else value.__qualname__
    if value is ... or value is NotImplemented:
        return repr(value)
    if cls is types.ModuleType:
        return vars(value).get("__name__")
    return value.__name__ if issubclass(cls, _NAMED_TYPES) else None


def _replace_nan_hash(cls: Any, is_nan: Callable[[Any], bool]) -> None:
    original = cls.__hash__
    _sprag_slots.replace(cls, "__hash__", lambda number: 0 if is_nan(number) else original(number))


def _iterate(members: Any) -> Iterator[object]:
    return _iterate_set(members) if issubclass(type(members), set) else _iterate_frozenset(members)


def _hashed_parts(value: Any) -> Iterable[object]:
    cls = type(value)
    if issubclass(cls, tuple):
        return value
    if issubclass(cls, frozenset):
        return _iterate(value)
    # A hand-written `__hash__` may skip fields, which can then form a cycle.
    is_generated = getattr(getattr(cls.__hash__, "__code__", None), "co_filename", None) == "<string>"
    if is_generated and dataclasses.is_dataclass(cls):
        fields = dataclasses.fields(cls)
        return [getattr(value, it.name) for it in fields if (it.compare if it.hash is None else it.hash)]
    return ()


def _is_own_caller() -> bool:
    """Whether the author's code, rather than a library's, has caused the current call into this module."""
    frame: FrameType | None = sys._getframe(2)
    while frame and (frame.f_globals is globals() or frame.f_code.co_name == "__hash__"):
        frame = frame.f_back
    return frame is not None and is_own(frame.f_code.co_filename)


def _is_own_object(value: object) -> bool:
    if type(value) is types.FunctionType:
        return is_own(value.__code__.co_filename)
    name = _class_attributes(type(value)).get("__module__")
    module = sys.modules.get(name) if type(name) is str else None
    return type(module) is types.ModuleType and is_own(vars(module).get("__file__") or "")


class IdentityHashes:
    """Hashes classes and functions by name, and numbers each class's instances as they are first hashed.

    An address depends on the build and on all earlier allocations, including those of the steps that a replay skips.
    One hash for all instances would be simpler, but libraries such as SQLAlchemy take equal hashes for equal objects.

    A new version can rename a function or number its objects differently. The `checksum` then changes too."""

    def __init__(self) -> None:
        self._is_top_level = True
        self._counts: Counter[tuple[str, bool, bool]] = Counter()
        self._checksum: int | None = None
        # These tables are keyed by address.
        self._named: dict[int, int] = {}
        self._numbered: dict[int, int] = {}
        self._weak: dict[int, object] = {}
        #: Objects without weak references are kept alive, so that no other object gets their address.
        self._strong: dict[int, object] = {}
        self._sweep_size = _MIN_SWEEP_SIZE
        #: The sets whose members have been examined, and whether the checksum covers their order.
        self._examined: dict[int, tuple[object, bool]] = {}
        #: The live objects for which the running step needs a replay. None outside a step.
        self._hashed_in_step: set[int] | None = None
        self._has_step_used_order = False

    def install(self, *, records_order: bool) -> None:
        """Only edition 2026 uses the `checksum`, and so needs to see how the author's code reads sets."""

        def hash_object(value: object) -> int:
            return self._named.get(id(value)) or self._hash(value)

        def hash_method(method: types.MethodType) -> int:
            return hash((hash_object(method.__self__), method.__func__))

        def hash_builtin(function: types.BuiltinFunctionType) -> int:
            return hash(function.__name__)

        def iterate(members: Any) -> Iterator[object]:
            if _is_own_caller() and self._observe(members):
                return map(self._record_member, _iterate(members))
            return _iterate(members)

        def pop(members: set[object]) -> object:
            if _is_own_caller() and self._observe(members):
                return self._record_member(_pop(members))
            return _pop(members)

        with _sprag_slots.rehashing():
            _sprag_slots.replace(object, "__hash__", hash_object)
            _sprag_slots.replace(ContextVar, "__hash__", lambda variable: hash(variable.name))
            _replace_nan_hash(float, math.isnan)
            _replace_nan_hash(complex, cmath.isnan)
            _replace_nan_hash(Decimal, Decimal.is_qnan)
            _sprag_slots.replace(types.MethodType, "__hash__", hash_method)
            _sprag_slots.replace(types.BuiltinFunctionType, "__hash__", hash_builtin)
            _sprag_slots.replace(types.MethodWrapperType, "__hash__", hash_builtin)
        if records_order:
            _sprag_slots.replace(set, "__iter__", iterate)
            _sprag_slots.replace(frozenset, "__iter__", iterate)
            _sprag_slots.replace_attribute(set, "pop", pop)
            _sprag_set_copies.install(self._record_order)
        vars(builtins)[_ID_REPLACEMENT] = hash_object
        _transform_constants(_replace_id)

    def end_top_level(self) -> None:
        """Makes later numbers independent of the modules that a version imports."""
        self._is_top_level = False
        self._examined.clear()
        self._sweep()

    def checksum(self) -> bytes | None:
        """Covers the numbers that the author's code has used, and the sets of objects whose order it has read."""
        return None if self._checksum is None else b"hashes %d" % self._checksum

    def run_step(self, step: Callable[[], object]) -> object:
        """Keeps a step from using up the function's numbers."""
        self._hashed_in_step = set()
        self._has_step_used_order = False
        try:
            return step()
        finally:
            if self._hashed_in_step:
                gc.collect()
                self._sweep()
            # In a replay, these objects have other hashes, and the function may compute a value that the step has
            # cached, which changes the checksum. The host replays after a step that draws 32 bytes at once.
            if self._hashed_in_step or self._has_step_used_order:
                os.urandom(32)
            self._hashed_in_step = None

    def _hash(self, value: object) -> int:
        address = id(value)
        if address not in self._numbered:
            is_new = self._watch(value)
            if is_new and (name := _stable_name(value)):
                # The name can be assigned later, and the hash must stay. It is never zero.
                self._named[address] = hash(name) or 1
                return self._named[address]
            if self._hashed_in_step is not None:
                if (is_new and _is_own_object(value)) or _is_own_caller():
                    self._hashed_in_step.add(address)
                return _hash_address(value)
            self._numbered[address] = self._assign_number(value, is_new)
        if _is_own_caller():
            self._record(self._numbered[address])
        return self._numbered[address]

    def _assign_number(self, value: object, is_new: bool) -> int:
        is_for_author = _is_own_caller() or _is_own_object(value)
        # Libraries count separately, because their work depends on caches that a step may have filled.
        group = (_class_name(type(value)), is_for_author, self._is_top_level)
        self._counts[group] += 1
        # A library must find the object in the tables that it has built during a step.
        if not is_new and not is_for_author:
            return _hash_address(value)
        # The result must fit in 32 bits.
        return hash(group) // 2 + self._counts[group]

    def _record(self, number: int) -> None:
        if self._hashed_in_step is None:
            self._checksum = hash((self._checksum or 0, number))
        else:
            self._has_step_used_order = True

    def _record_member(self, member: object) -> object:
        self._record(hash(member))
        return member

    def _record_order(self, members: Any) -> bool:
        """Returns false, and records nothing, for a set of plain values."""
        if _SCALAR_TYPE_IDS.issuperset(map(id, map(type, _iterate(members)))):
            return False
        if not self._has_identities(_iterate(members)):
            return False
        self._record(hash(tuple(_iterate(members))))
        return True

    def _observe(self, members: Any) -> bool:
        """Calls `_record_order` only once for a set, so that emptying it with `pop` takes linear time."""
        address = id(members)
        # A step's entries must not keep the function from recording the set.
        key = address if self._hashed_in_step is None else -address
        if key not in self._examined:
            if not operator.length_hint(_iterate(members)):
                return False
            reference = weakref.ref(members, lambda _: self._examined.pop(key, None))
            self._examined[key] = (reference, self._record_order(members))
        return self._examined[key][1]

    def _has_identities(self, values: Iterable[Any]) -> bool:
        """Whether the hash of any of these values depends on a name or on an assigned number."""
        for value in values:
            cls = type(value)
            if id(cls) in _SCALAR_TYPE_IDS:
                continue
            if id(value) in self._numbered or issubclass(cls, _RENAMEABLE_TYPES + _NAMED_TYPES):
                return True
            if self._has_identities(_hashed_parts(value)):
                return True
        return False

    def _watch(self, value: object) -> bool:
        """Arranges for the object's entries to be removed with it. Returns false if that has been done before."""
        address = id(value)
        if address in self._weak or address in self._strong:
            return False
        if _weakref_offset(type(value)):
            self._weak[address] = weakref.ref(value, lambda _: self._forget(address))
            return True
        if len(self._strong) >= self._sweep_size:
            self._sweep()
        self._strong[address] = value
        return True

    def _sweep(self) -> None:
        for address in list(self._strong):
            # One reference is the table's, and one is the argument. A finalizer can start another sweep.
            if sys.getrefcount(self._strong.get(address)) == 2:
                self._forget(address)
        self._sweep_size = max(_MIN_SWEEP_SIZE, 2 * len(self._strong))

    def _forget(self, address: int) -> None:
        if self._hashed_in_step:
            self._hashed_in_step.discard(address)
        for table in (self._named, self._numbered, self._weak, self._strong):
            table.pop(address, None)
