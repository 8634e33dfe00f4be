"""Fails a step whose closure variable was assigned again after the step was opened."""

import dis
import gc
import os
from collections.abc import Callable, Iterable
from functools import partial
from types import CellType, CodeType, FunctionType, MethodType
from typing import Any

from .. import failed, log
from .._workflow_inputs import StepCode, canonical

_UNBOUND = object()


class CheckedStepCode(StepCode):
    """A step's function, with its arguments and closure variables as they were at the opening."""

    def __init__(self, name: str, function: Callable[..., Any], arguments: tuple[Any, ...]) -> None:
        super().__init__(name, function, arguments)
        self._closures = _find_closures(function)
        self._variables = [
            (variable, cell, _read(cell)) for closure in self._closures for variable, cell in _cells(closure)
        ]

    def call(self, key: str) -> Any:
        for variable, cell, value in self._variables:
            if value is not _UNBOUND and not _is_same(value, _read(cell)):
                self._report_rebinding(variable, cell)
        return super().call(key)

    @staticmethod
    def _abbreviate(argument: object) -> str:
        """The host must see a variable's value in full, so that it can allow for a rotated secret."""
        if isinstance(argument, str) and argument in os.environ.values():
            return canonical(argument)
        return StepCode._abbreviate(argument)

    def _report_rebinding(self, variable: str, cell: CellType) -> None:
        if _is_assigned_by(self._closures, cell):
            return
        text = (
            f"the variable `{variable}` was assigned again after step {self.name!r} was opened, so the step's code "
            f"sees another value. Pass it as an argument: w.step(name, function, {variable})"
        )
        # A variable that some function declares `nonlocal` is shared on purpose, unlike that of a loop.
        if _is_assigned_by((it for it in gc.get_objects() if type(it) is FunctionType), cell):
            log.warn(text)
            return
        # The function may take the failure for an ordinary one, and catch it.
        log.error(text)
        raise failed("rebound-variable", text)


def closure_values(function: object) -> list[Any]:
    return [_read(cell) for cell in getattr(function, "__closure__", None) or ()]


def _read(cell: CellType) -> object:
    try:
        return cell.cell_contents
    except ValueError:
        return _UNBOUND


def _cells(function: FunctionType) -> Iterable[tuple[str, CellType]]:
    return zip(function.__code__.co_freevars, function.__closure__ or (), strict=True)


def _find_closures(function: object) -> list[FunctionType]:
    """The function, and the functions that it wraps or has captured."""
    found: list[FunctionType] = []
    pending = [function]
    while pending:
        value = pending.pop()
        if isinstance(value, partial):
            pending += [value.func, *value.args, *value.keywords.values()]
        elif isinstance(value, MethodType):
            pending.append(value.__func__)
        elif isinstance(value, FunctionType) and value not in found:
            found.append(value)
            pending += [*closure_values(value), *(value.__defaults__ or ())]
    return found


def _is_same(old: object, new: object) -> bool:
    if old is new:
        return True
    if isinstance(old, FunctionType) and isinstance(new, FunctionType):
        # A loop can define the same helper in every round.
        parts = ("__code__", "__closure__", "__defaults__", "__kwdefaults__")
        return all(getattr(old, part) == getattr(new, part) for part in parts)
    return type(old) is type(new) and (old == new) is True


def _is_assigned_by(functions: Iterable[FunctionType], cell: CellType) -> bool:
    return any(
        captured is cell and _assigns(function.__code__, variable)
        for function in functions
        for variable, captured in _cells(function)
    )


def _assigns(code: CodeType, variable: str) -> bool:
    if variable not in code.co_freevars:
        return False
    if any(it.opname == "STORE_DEREF" and it.argval == variable for it in dis.get_instructions(code)):
        return True
    return any(_assigns(inner, variable) for inner in code.co_consts if isinstance(inner, CodeType))
