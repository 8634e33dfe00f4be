"""Keeps messages from writing to the snapshot's objects, because the host must restore every page that they write."""

import abc
import array
import enum
import gc
import sys
import types
from typing import Any

_TOOL = 4
# These have no finalizer, and a handler rarely drops one that its top-level code created.
_IMMORTAL_TYPES = {
    *(abc.ABCMeta, bytes, dict, enum.EnumType, float, int, str, tuple, type),
    *(types.BuiltinFunctionType, types.CodeType, types.FunctionType, types.ModuleType),
    *(types.ClassMethodDescriptorType, types.GetSetDescriptorType, types.MemberDescriptorType),
    *(types.MethodDescriptorType, types.WrapperDescriptorType),
}

# The build writes to these objects later, so their addresses must stay valid.
_immortal: list[object] = []


def freeze() -> None:
    """Lists the objects whose reference counts `make_immortal` in python.rs sets, and hides all from the collector."""
    gc.collect()
    tracked = gc.get_objects()
    # Types are compared by id, because a metaclass can make them unhashable.
    kinds = set(map(id, _IMMORTAL_TYPES))
    found = {id(it): it for it in tracked + gc.get_referents(*tracked) if id(type(it)) in kinds}
    codes = [it for it in found.values() if type(it) is types.CodeType]
    for code in codes:
        codes += [it for it in code.co_consts if type(it) is types.CodeType and id(it) not in found]
        found.update(zip(map(id, code.co_consts), code.co_consts, strict=True))
    _update_instrumentation(codes)
    _immortal.extend(found.values())
    with open("/build/immortal.bin", "wb") as file:
        file.write(array.array("I", found))
    gc.freeze()


def _update_instrumentation(codes: list[types.CodeType]) -> None:
    """After `sys.monitoring` has been used, each function would rewrite its bytecode when a message first calls it."""
    monitoring: Any = sys.monitoring  # type: ignore[attr-defined,unused-ignore]
    # The tool stays registered, because freeing it would make the bytecode outdated again.
    monitoring.use_tool_id(_TOOL, "sprag")
    for code in codes:
        monitoring.set_local_events(_TOOL, code, monitoring.events.PY_START)
        monitoring.set_local_events(_TOOL, code, 0)
