"""Builds the same sets several times, at other addresses and with steps in between. Lists those whose order differs."""

import enum
import sys
from dataclasses import dataclass
from importlib.machinery import SourceFileLoader

import sprag.workflow

kept: list[object] = []


class Early:
    pass


early = Early()
by_instance = {early: "found"}


def orders(run: int) -> dict[str, list[int]]:
    class Plain:
        __qualname__ = f"Plain{run}"

    class Slots:
        __qualname__ = f"Slots{run}"
        __slots__ = ()

    @dataclass(frozen=True)
    class Frozen:
        number: int
        note: None = None

    def create(kind: type) -> object:
        kept.append([kind() for _ in range(run)])
        sprag._workflow_loop.run_step(lambda: len({kind() for _ in range(run)}))
        return kind()

    assert Frozen(1) in {Frozen(1)}
    cases: dict[str, list[object]] = {
        "plain": [create(Plain) for _ in range(12)],
        "slots": [create(Slots) for _ in range(12)],
        "tuples": [(create(Plain), None) for _ in range(12)],
        "frozen": [Frozen(number) for number in range(12)],
        "enum": list(enum.Enum("Colour", "a b c d e f g h")),
    }
    kept.append(cases)
    return {name: [members.index(member) for member in set(members)] for name, members in cases.items()}


def literal_depends_on_other_modules(size: int) -> bool:
    names = [f"member_{size}_{number}" for number in range(size)]

    def order() -> str:
        variables: dict[str, str] = {}
        source = f"order = ' '.join({{{repr(names)[1:-1]}}})"
        exec(SourceFileLoader("case", "case.py").source_to_code(source, "case.py"), variables)
        return variables["order"]

    first = order()
    kept.append(sys.intern(names[0]))
    return order() != first


def results() -> list[object]:
    assert by_instance[early] == "found"
    first = orders(0)
    differences = [name for run in (1, 2) for name, order in orders(run).items() if order != first[name]]
    differences += [f"literal of {size}" for size in range(3, 80) if literal_depends_on_other_modules(size)]
    return [hash("a"), differences]
