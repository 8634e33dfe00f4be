"""The handler of `../python_builds.rs`. It needs no capability, so that it can be built for any world."""

import asyncio
import json
from dataclasses import dataclass
from decimal import Decimal
from enum import Enum
from string import Template
from typing import Any

from sprag import Message, WitWorld  # noqa: F401 (WitWorld is the export)
from sprag.workflow import Workflow, workflow

ITEMS = ["lamp", "desk", "chair", "shelf", "rug", "sofa", "vase", "bed"]
Kind = Enum("Kind", ITEMS)


@dataclass(frozen=True)
class Line:
    item: str
    discount: Decimal | None = None


@dataclass(eq=False)
class Seller:
    item: str


SETS = {
    "strings": lambda: set(ITEMS),
    "literal": lambda: {"lamp", "desk", "chair", "shelf", "rug", "sofa", "vase", "bed"},
    "tuples": lambda: {(item, None) for item in ITEMS},
    "enums": lambda: set(Kind),
    "dataclasses": lambda: {Line(item) for item in ITEMS},
    "objects": lambda: {Seller(item) for item in ITEMS},
    "functions": lambda: {visit, describe, count_lines, json.dumps, json.loads, asyncio.gather, min, max},
    "classes": lambda: {Line, Seller, Kind, Decimal, Template, Message, int, str},
    "library": lambda: {Template(item) for item in ITEMS},
}


def describe(member: Any) -> str:
    """A name without an address."""
    return member.template if isinstance(member, Template) else getattr(member, "__name__", repr(member))


async def visit(w: Workflow, members: set[Any]) -> list[list[str]]:
    """Pairs each member with the one that its step has seen. A build with another order would not fit the journal."""
    pairs = []
    for member in members:
        name = describe(member)
        pairs.append([name, await w.step("pay", lambda _, paid: paid, name)])
        if len(pairs) == len(members) // 2:
            await w.receive("Go")
    return pairs


def count_lines(_key: str, lines: set[Line], sellers: dict[Kind, Seller], message: Message) -> list[object]:
    return [len(lines), sellers[Kind.lamp].item, message.session_id]


@workflow("Script", receives=["Go"])
async def script(w: Workflow, message: Message) -> Any:
    match message.json():
        case {"set": name}:
            return await visit(w, SETS[name]())
        case {"arguments": True}:
            result = await w.step("count", count_lines, SETS["dataclasses"](), {Kind.lamp: Seller("lamp")}, message)
            await w.receive("Go")
            return result
    raise ValueError(f"unknown request: {message.text()}")
