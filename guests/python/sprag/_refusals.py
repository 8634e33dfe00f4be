"""Reports an effect that a handler cannot have to the host, which can fail the run even if the error is caught.

Only the call that would have the effect is reported: one that sends, listens, starts a thread or a process, writes a
file or enters an unavailable package. An import, an attribute lookup or the creation of a socket is not. Neither is any
call below an import or one of `_PROBES`. The interpreter's patches in `host/build/tools/python` also call `report`.
"""

import sys
from types import FrameType

from wit_world.imports import context

from . import _places
from ._arguments import to_display

#: Standard modules that run programs to inspect the machine, and do without the answer.
_PROBES = {"platform", "uuid", "ctypes.util"}


def report(name: str, text: str, place: str | None = None) -> str:
    """Returns the text for the error. The place defaults to the caller's."""
    frames = _get_stack()
    if any(_is_probe(frame) for frame in frames):
        return text
    if place := place or _places.describe_stack(frames):
        text = f"{text.removesuffix('.')} (at {place})"
    context.refuse(to_display(name), to_display(text))
    return text


def is_enforced() -> bool:
    """Whether a refusal at this place fails the run, unless the configuration ignores it."""
    return not any(_is_probe(frame) for frame in _get_stack())


def find_place() -> str | None:
    """The caller's place, for a later report."""
    return _places.describe_stack(_get_stack())


def _get_stack() -> list[FrameType]:
    """The caller's frames, innermost first, up to the start of the run."""
    frames = []
    frame: FrameType | None = sys._getframe(1)
    while frame and not (frame.f_code.co_name == "handle" and frame.f_globals.get("__name__") == __package__):
        frames.append(frame)
        frame = frame.f_back
    return frames


def _is_probe(frame: FrameType) -> bool:
    is_import = frame.f_code.co_filename == "<frozen importlib._bootstrap>"
    return is_import or frame.f_globals.get("__name__") in _PROBES
