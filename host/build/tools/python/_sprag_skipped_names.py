"""Explains the `NameError` that follows when a module has caught the import error of an unavailable package."""

import dis
import sys
from types import CodeType, FrameType
from typing import Any

from _sprag_guards import handler_offsets
from _sprag_refusals import report

_TOOL = 3

_monitoring: Any = sys.monitoring  # type: ignore[attr-defined,unused-ignore]
# The unavailable package, by the module and the name that it would have defined.
_packages: dict[tuple[object, object], str] = {}


def record(importer: FrameType, package: str) -> None:
    """Notes the names that the rest of the `try` block around the failed import would have assigned."""
    code = importer.f_code
    handlers = list(handler_offsets(code, importer.f_lasti))
    if code.co_name != "<module>" or not handlers:
        return
    for instruction in dis.get_instructions(code):
        is_later_assignment = instruction.opname == "STORE_NAME" and instruction.offset > importer.f_lasti
        if is_later_assignment and list(handler_offsets(code, instruction.offset)) == handlers:
            _packages[importer.f_globals.get("__name__"), instruction.argval] = package
    # The handler may catch the `NameError`, so it has to be seen where it is raised.
    if _packages and _monitoring.get_tool(_TOOL) is None:
        _monitoring.use_tool_id(_TOOL, "sprag")
        _monitoring.register_callback(_TOOL, _monitoring.events.RAISE, _explain)
        _monitoring.set_events(_TOOL, _monitoring.events.RAISE)


def _explain(_code: CodeType, _offset: int, error: BaseException) -> None:
    # The event is repeated in each frame through which the error passes.
    if type(error) is not NameError or (error.__traceback__ and error.__traceback__.tb_next):
        return
    module = sys._getframe(1).f_globals.get("__name__")
    if package := _packages.get((module, error.name)):
        text = (
            f"name {error.name!r} is not defined, because {module} could not import the package {package}, which is "
            "not available in a Sprag handler. Use a pure Python package, or call a service with sprag.http."
        )
        error.args = (report(f"package:{package}", text),)
