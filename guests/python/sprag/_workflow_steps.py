"""Runs one try of a step."""

import contextvars
import inspect
import os
import random
import traceback
from collections.abc import Awaitable, Callable
from typing import Any

from wit_world.imports import types
from wit_world.imports import workflow as host

from . import Failure, _causes, _unawaited, failed, log, transient
from ._net.traffic import Traffic
from ._workflow_errors import describe, leaves
from ._workflow_inputs import StepCode
from ._workflow_loop import await_value, from_document, generators, to_result

_SEED_BYTES = 24
_NESTED_OPERATION = (
    "a step cannot use `w` or await its operations. Return a value from the step, and use `w` in the workflow function"
)


class StepRunner:
    def __init__(self) -> None:
        self.is_in_step = False
        self._nested_use: Failure | None = None

    def check_outside_step(self) -> None:
        if self.is_in_step:
            self._nested_use = failed("nested-operation", _NESTED_OPERATION)
            raise self._nested_use

    def try_step(self, code: Callable[[str], Any], context: contextvars.Context, key: str) -> host.Document | None:
        """Returns the step's result, or raises a `Failure` whose data the host has been given."""
        self.is_in_step = True
        self._nested_use = None
        # Every try would otherwise draw the function's next numbers.
        for generator in generators:
            random.Random.seed(generator, int.from_bytes(os.urandom(_SEED_BYTES)))
        try:
            with Traffic():
                result = context.copy().run(_call, code, key)
            # The step's own code may have caught this error.
            if self._nested_use:
                raise self._nested_use
            return result
        except KeyboardInterrupt:
            raise
        except BaseException as error:
            failure = self._nested_use or _to_failure(error)
        finally:
            self.is_in_step = False
        if not isinstance(failure.failure, types.Failure_Transient):
            describe(failure)
        raise failure


def call_undo(undo: StepCode, result: host.Document | None, key: str) -> object:
    """Nothing reads an undo's value, so it need not be JSON."""
    value = undo.call(key, from_document(result))
    return _await_error(value) if inspect.isawaitable(value) else _keep_error(value)


async def _await_error(awaitable: Awaitable[object]) -> Exception | None:
    return _keep_error(await awaitable)


def _keep_error(value: object) -> Exception | None:
    return value if isinstance(value, Exception) else None


def _call(code: Callable[[str], Any], key: str) -> host.Document | None:
    value = code(key)
    if not inspect.isawaitable(value):
        return _to_step_result(value)
    result: host.Document | None = _unawaited.run(await_value(value), _to_step_result)
    return result


def _to_step_result(value: object) -> host.Document | None:
    if isinstance(value, Exception):
        raise value
    return to_result(value)


def _to_failure(error: BaseException) -> Failure:
    """Looks into exception groups, so that a failure keeps its meaning inside a `TaskGroup`."""
    errors = list(leaves(error))
    for leaf in errors:
        if isinstance(leaf, Failure):
            return leaf
    log.error("".join(traceback.format_exception(error)))
    return transient(_causes.describe(errors[0]))
