"""Gives a `set` the same order in every build and replay, so that a workflow can loop over one.

`startup.rs` covers the values that are hashed by content. This module covers set literals, and the objects that
CPython would hash by address.
"""

import builtins
import cmath
import dis
import math
import sys
import types
import weakref
from collections import Counter
from collections.abc import Callable
from contextvars import ContextVar
from decimal import Decimal
from importlib.machinery import SourceFileLoader
from types import CodeType, FrameType
from typing import Any, ParamSpec, TypeVar, TypeVarTuple

import _sprag_slots
from _sprag_top_level import is_own

_hash_address = object.__hash__
# These bypass a metaclass, whose code might hash the class again.
_class_name = vars(type)["__qualname__"].__get__
_class_attributes = vars(type)["__dict__"].__get__
_weakref_offset = vars(type)["__weakrefoffset__"].__get__

_NAMED_TYPES = (types.MethodDescriptorType, types.WrapperDescriptorType, ParamSpec, TypeVar, TypeVarTuple)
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

    An address depends on the build and on all earlier allocations. One hash for all instances would be simpler, but
    libraries such as SQLAlchemy take equal hashes for equal objects.

    The hashes decide the order in which a running workflow has read its sets, so they must not change."""

    def __init__(self) -> None:
        self._is_top_level = True
        self._counts: Counter[tuple[str, bool, bool]] = Counter()
        # These tables are keyed by address.
        self._hashes: dict[int, int] = {}
        self._weak: dict[int, object] = {}
        #: Objects without weak references are kept alive, so that no other object gets their address.
        self._strong: dict[int, object] = {}
        self._sweep_size = _MIN_SWEEP_SIZE

    def install(self) -> None:
        def hash_object(value: object) -> int:
            return self._hashes.get(id(value)) or self._assign_hash(value)

        def hash_method(method: types.MethodType) -> int:
            return hash((hash_object(method.__self__), method.__func__))

        def hash_builtin(function: types.BuiltinFunctionType) -> int:
            return hash(function.__name__)

        with _sprag_slots.rehashing():
            _sprag_slots.replace(object, "__hash__", hash_object)
            _sprag_slots.replace(ContextVar, "__hash__", lambda variable: hash(variable.name))
            _replace_nan_hash(float, math.isnan)
            _replace_nan_hash(complex, cmath.isnan)
            _replace_nan_hash(Decimal, Decimal.is_qnan)
            _sprag_slots.replace(types.MethodType, "__hash__", hash_method)
            _sprag_slots.replace(types.BuiltinFunctionType, "__hash__", hash_builtin)
            _sprag_slots.replace(types.MethodWrapperType, "__hash__", hash_builtin)
        vars(builtins)[_ID_REPLACEMENT] = hash_object
        _transform_constants(_replace_id)

    def end_top_level(self) -> None:
        """Makes later numbers independent of the modules that a version imports."""
        self._is_top_level = False
        self._sweep()

    def _assign_hash(self, value: object) -> int:
        """The result is never zero. It is stored even if it follows from a name, which can be reassigned."""
        self._watch(value)
        name = _stable_name(value)
        result = self._hashes[id(value)] = (hash(name) if name else self._next_number(value)) or 1
        return result

    def _next_number(self, value: object) -> int:
        is_for_author = _is_own_caller() or _is_own_object(value)
        # Libraries count separately, so that their own tables do not change the order of the author's sets.
        group = (_class_name(type(value)), is_for_author, self._is_top_level)
        self._counts[group] += 1
        # The result must fit in 32 bits.
        return hash(group) // 2 + self._counts[group]

    def _watch(self, value: object) -> None:
        """Arranges for the object's entries to be removed with it."""
        address = id(value)
        if _weakref_offset(type(value)):
            self._weak[address] = weakref.ref(value, lambda _: self._forget(address))
            return
        if len(self._strong) >= self._sweep_size:
            self._sweep()
        self._strong[address] = value

    def _sweep(self) -> None:
        for address in list(self._strong):
            # One reference is the table's, and one is the argument. A finalizer can start another sweep.
            if sys.getrefcount(self._strong.get(address)) == 2:
                self._forget(address)
        self._sweep_size = max(_MIN_SWEEP_SIZE, 2 * len(self._strong))

    def _forget(self, address: int) -> None:
        for table in (self._hashes, self._weak, self._strong):
            table.pop(address, None)
