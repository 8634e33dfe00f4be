"""Objects that stand for the names of a module that a handler cannot have. They can be declared with, but not used."""

import builtins
import sys
import types
import typing
from collections.abc import Callable
from typing import Any, NoReturn

from _sprag_guards import is_guarded
from _sprag_refusals import report

_ARITHMETIC = "add sub mul truediv floordiv mod pow matmul and xor lshift rshift"
_CONVERSIONS = "int float index bytes fspath iter len contains lt le gt ge enter exit await"

_build_class = builtins.__build_class__

#: Until top-level code has run, calling a lazy placeholder returns another one, as decorators and constants need.
is_top_level = True


def explain(api: str, alternative: str) -> str:
    return f"{api} is not available in a Sprag handler. {alternative}"


class UnavailableError(NotImplementedError):
    pass


class Module(types.ModuleType):
    _sprag_package: str
    _sprag_alternative: str
    _sprag_error: type[UnavailableError] = UnavailableError
    _sprag_is_lazy = True
    #: The prefixes of the names with which programs only inspect the machine. Their errors stay catchable.
    _sprag_probes: tuple[str, ...] = ()

    def __getattr__(self, name: str) -> Any:
        if name == "__all__":
            raise ImportError(explain(self.__name__, self._sprag_alternative))
        if name.startswith("__"):
            raise AttributeError(explain(f"{self.__name__}.{name}", self._sprag_alternative))
        setattr(self, name, _create(self, f"{self.__name__}.{name}", is_result=False))
        return vars(self)[name]


class Placeholder(type):
    """The type of a missing function, class or constant. It is an exception class, so that `except` accepts it."""

    _sprag_module: Module
    _sprag_path: str
    _sprag_is_result: bool

    def _sprag_refuse(cls, *_: object, **__: object) -> NoReturn:
        module = cls._sprag_module
        text = explain(cls._sprag_path, module._sprag_alternative)
        if not cls._sprag_path.startswith(module._sprag_probes):
            text = report(f"package:{module._sprag_package}", text)
        raise module._sprag_error(text)

    def __call__(cls, /, *_: object, **__: object) -> "Placeholder":
        if not is_top_level or not cls._sprag_module._sprag_is_lazy or is_guarded(sys._getframe(1), UnavailableError):
            cls._sprag_refuse()
        return _create(cls._sprag_module, cls._sprag_path, is_result=True)

    def __getattr__(cls, name: str) -> "Placeholder":
        if name.startswith("_") or not cls._sprag_module._sprag_is_lazy:
            raise AttributeError(explain(cls._sprag_path, cls._sprag_module._sprag_alternative))
        return _create(cls._sprag_module, f"{cls._sprag_path}.{name}", cls._sprag_is_result)

    def __getitem__(cls, _: object) -> "Placeholder":
        return cls() if cls._sprag_is_result else cls

    def __bool__(cls) -> bool:
        return not cls._sprag_is_result or cls._sprag_refuse()

    def __eq__(cls, other: object) -> bool:
        # During imports, libraries compare annotations and default values with all kinds of objects.
        if (cls._sprag_is_result or not is_top_level) and isinstance(other, str | bytes | int | float | list | dict):
            cls._sprag_refuse()
        return cls is other

    def __or__(cls, other: Any) -> Any:
        """Stands for a union of types as well as for a combination of flags."""
        return cls if isinstance(other, Placeholder | int) else typing.Union[cls, other]  # noqa: UP007

    __ror__ = __or__

    def __hash__(cls) -> int:
        return hash(cls._sprag_path)

    def __str__(cls) -> str:
        cls._sprag_refuse()


for _name in _CONVERSIONS.split():
    setattr(Placeholder, f"__{_name}__", Placeholder._sprag_refuse)
for _name in ["neg", "invert", "setitem", *(side + it for it in _ARITHMETIC.split() for side in ("", "r"))]:
    setattr(Placeholder, f"__{_name}__", Placeholder.__call__)


def _accept_class_options(cls: type, /, **_: object) -> None:
    pass


def _create(module: Module, path: str, is_result: bool) -> Placeholder:
    parent, _, name = path.rpartition(".")
    attributes = {"_sprag_module": module, "_sprag_path": path, "_sprag_is_result": is_result, "__module__": parent}
    return Placeholder(name, (Exception,), {**attributes, "__init_subclass__": _accept_class_options})


def _build_mixed_class(body: Any, name: str, /, *bases: Any, **options: Any) -> Any:
    """Replaces placeholders with plain classes where another base's metaclass or layout would conflict with them."""
    others = types.resolve_bases([base for base in bases if not isinstance(base, Placeholder)])
    if "metaclass" in options or any(type(it) is not type or it.__basicsize__ > object.__basicsize__ for it in others):
        bases = tuple(_plain_base(base) if isinstance(base, Placeholder) else base for base in bases)
    return _build_class(body, name, *bases, **options)


def _plain_base(placeholder: Placeholder) -> type:
    def refuse_instances(cls: Any, /, **_: object) -> None:
        # On the subclass, because an earlier base may have a `__new__` of its own.
        cls.__new__ = placeholder._sprag_refuse

    return type(placeholder.__name__, (), {"__new__": placeholder._sprag_refuse, "__init_subclass__": refuse_instances})


class _ClassBuilder:
    """Adds a stack frame only in modules with placeholders, because metaclasses such as pydantic's count frames."""

    @property
    def __call__(self) -> Callable[..., Any]:
        # By id, because a metaclass can make types unhashable.
        kinds = map(id, map(type, sys._getframe(1).f_globals.values()))
        is_plain = set(map(id, [Placeholder, *Module.__subclasses__()])).isdisjoint(kinds)
        return _build_class if is_plain else _build_mixed_class


def allow_mixed_bases() -> None:
    builtins.__build_class__ = _ClassBuilder()  # type: ignore[assignment]
