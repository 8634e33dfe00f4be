"""An instance of a workflow's function, and the fake of the `workflow` interface."""

from contextlib import ExitStack
from contextvars import ContextVar
from dataclasses import replace
from datetime import timedelta
from typing import TYPE_CHECKING, Any

from componentize_py_types import Err
from wit_world.imports import types
from wit_world.imports import workflow as wit

from .._net import traffic
from .._workflow_loop import executions, from_document
from ._run import Run, current, current_for
from ._values import RunResult
from ._workflow_sources import repeatable_sources

if TYPE_CHECKING:
    from . import TestHost

#: Set while a handler describes itself.
declarations: ContextVar[dict[str, list[str]]] = ContextVar("declarations")


class Instance:
    """All its tasks share one run, because the function's asyncio tasks keep the run in their contexts."""

    def __init__(self, host: "TestHost", message: types.Message, metadata: dict[str, Any], seed: str) -> None:
        self._stack = ExitStack()
        self._millis = host._millis()
        self.run, self._clock = self._stack.enter_context(host._begin_run(message, metadata))
        self.run.instance = self
        self.run.is_outside_step = True
        self._stack.enter_context(repeatable_sources(self.run, seed))
        self.task: Any = None
        self.undo: wit.UndoTry | None = None
        self.error_data: str | None = None
        self.error_details: wit.ErrorDetails | None = None
        self.causes: list[int] = []
        self.requests: list[Any] = []
        self.step_result: wit.Document | None = None
        self.progress: list[Any] = []

    def perform(self, task: Any, at: int) -> tuple[RunResult, bool]:
        self.task = task
        self.requests = []
        self.error_details = None
        self.causes = []
        # `move_to` would change TZ in the environment, which a run replaces.
        self._clock.shift(timedelta(milliseconds=at - self._millis))
        self._millis = at
        if isinstance(task, wit.Task_RunStep):
            # The ids of published messages follow from `event_id`, and timers and expiries count from `enqueued_at`.
            self.run.message = replace(self.run.message, event_id=task.value.key, enqueued_at=at)
            self.run.is_outside_step = False
        return execute(self.run)

    def close(self) -> None:
        """Ends the function's tasks without any effect on the host."""
        with self._stack:
            self.run.is_muted = True
            self.run.is_outside_step = True
            self.run.stub_error = None
            self.run.execute(_unwind)


def _unwind(_: types.Message) -> types.Success:
    while executions:
        with traffic.Traffic():
            executions.pop().unwind()
    return types.Success_Done()


def execute(run: Run) -> tuple[RunResult, bool]:
    """Calls `handle`. Also returns whether the result is a failure that the handler has raised."""
    has_raised = False

    def handle(message: types.Message) -> types.Success:
        nonlocal has_raised
        try:
            return run.host._world().handle(message)
        except Err:
            has_raised = True
            raise

    result = run.execute(handle)
    return result, has_raised and not (run.refusal or run.exceeded_limit or run.refused_effect)


def declare(event_type: str, receives: list[str]) -> None:
    declarations.get()[event_type] = receives


def get_task() -> Any:
    return current().instance.task


def add_request(request: Any) -> None:
    current().instance.requests.append(request)


def add_note(member_id: int, note: wit.Note) -> None:
    add_request({"tag": "note", "val": {"id": member_id, "note": note.name.lower().replace("_", "-")}})


def get_undo() -> wit.UndoTry | None:
    return current().instance.undo


def set_step_result(value: wit.Document | None) -> None:
    current().instance.step_result = value


def describe_error(details: wit.ErrorDetails) -> None:
    current().instance.error_details = details


def report_causes(operations: list[int]) -> None:
    current().instance.causes = operations


def error_data() -> str | None:
    return current().instance.error_data


def get_progress(event_type: str) -> wit.Progress | None:
    run = current_for("read a workflow's progress")
    return run.host._relay.find_progress(event_type, run.message.session_id)


def report_progress(value: wit.Document) -> None:
    current().instance.progress.append(from_document(value))


def get_step_progress(_event_type: str) -> list[wit.StepProgress]:
    """A try takes no time, so no query runs during one."""
    return []
