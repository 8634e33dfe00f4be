"""Decides whether an import is guarded: whether its caller has a fallback, which is better than a placeholder."""

import builtins
import dis
import functools
import traceback
from collections.abc import Iterator
from types import CodeType, FrameType

# Their functions catch an application's import errors, and raise or repeat them later.
_FRAMEWORKS = {"celery", "django", "kombu"}
_IMPORT_MACHINERY = {"importlib", "_sprag_listed", "_sprag_placeholders", "_sprag_survey"}
_IMPORT_ERRORS = {"ImportError", "ModuleNotFoundError"}


def package_of(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__", "")).partition(".")[0]


def callers(start: FrameType) -> list[FrameType]:
    """The frames from this one up to Sprag's own code, without those of the import system."""
    frames = []
    for frame, _ in traceback.walk_stack(start):
        package = package_of(frame)
        if package in _IMPORT_MACHINERY or frame.f_code.co_filename.startswith("<frozen importlib"):
            continue
        if package == "sprag" or package.startswith("_sprag_"):
            break
        frames.append(frame)
    return frames


def is_guarded(start: FrameType, raised: type = ModuleNotFoundError) -> bool:
    """Whether this frame or a caller would catch such an error and continue."""
    error: type | None = raised
    for depth, frame in enumerate(callers(start)):
        code = frame.f_code
        # A distant `except Exception` handles errors in general, and is no fallback for this import.
        if depth and code.co_name != "<module>":
            if package_of(frame) in _FRAMEWORKS or (error and _IMPORT_ERRORS.isdisjoint(code.co_names)):
                continue
        is_caught, error = _follow(code, frame.f_lasti, error)
        if is_caught:
            return True
    return False


def _may_match(clause: list[dis.Instruction], error: type | None) -> bool:
    """Only built-in classes are known by their names."""
    names = (it.argval for it in clause if it.opname.startswith("LOAD"))
    classes = (getattr(builtins, str(name), None) for name in names)
    return not error or any(not isinstance(it, type) or issubclass(error, it) for it in classes)


def _line(instruction: dis.Instruction) -> int | None:
    return instruction.positions.lineno if instruction.positions else None


def handler_offsets(code: CodeType, offset: int) -> Iterator[int]:
    entries = dis._parse_exception_table(code)  # type: ignore[attr-defined]
    return (entry.target for entry in entries if entry.start <= offset < entry.end)


@functools.cache
def _follow(code: CodeType, offset: int, error: type | None) -> tuple[bool, type | None]:
    """Whether the code can continue after an error at this offset, and the type that it raises, or None if unknown."""
    reached = list(handler_offsets(code, offset))
    instructions = list(dis.get_instructions(code)) if reached else []
    # Of all context managers, only `contextlib.suppress` is assumed to catch the error.
    suppressing = {_line(it) for it in instructions if it.argval == "suppress"}
    for start in reached:
        block = [it for it in instructions if it.offset >= start]
        for index, instruction in enumerate(block):
            name = instruction.opname
            if name == "POP_EXCEPT" and block[index + 1].opname != "RERAISE":
                return True, None
            if name == "CHECK_EXC_MATCH" and not _may_match(block[:index], error):
                reached.append(next(it.argval for it in block[index:] if it.opcode in dis.hasjrel))
                break
            if name == "RAISE_VARARGS" and instruction.arg:
                error = None
            is_exit = name == "WITH_EXCEPT_START"
            if name in ("RAISE_VARARGS", "RERAISE") or (is_exit and _line(instruction) not in suppressing):
                reached.extend(it for it in handler_offsets(code, instruction.offset) if it not in reached)
                break
            if instruction.opcode in dis.hasjrel and instruction.argval not in reached:
                reached.append(instruction.argval)
            if name.startswith("JUMP"):
                break
    return False, error
