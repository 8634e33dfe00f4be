"""Builds the same sets at other addresses in each message, and reports their orders."""

import argparse
import collections.abc
import contextvars
import copy
import decimal
import enum
import functools
import gc
import importlib
import json
import logging
import pickle
import random
import sys
import threading
import weakref
from collections.abc import Callable
from dataclasses import dataclass
from importlib.machinery import SourceFileLoader

# The build must also notice an import that it cannot find in the source.
importlib.import_module("sprag.workflow")
kept: list[object] = []


class Plain:
    def pay(self) -> None:
        pass


class Slots:
    __slots__ = ("content",)


class ById:
    def __hash__(self) -> int:
        return hash(id(self))


@dataclass(frozen=True)
class Frozen:
    id: int

    def __hash__(self) -> int:
        return hash(self.id)


early = Plain()
by_instance = {early: "found"}
FACTORIES: dict[str, Callable[[], object]] = {
    "plain": Plain,
    "slots": Slots,
    "id": ById,
    "tuples": lambda: (Plain(), None),
    "methods": lambda: Plain().pay,
    "closures": lambda: lambda: None,
    "classes": lambda: type("Local", (), {}),
    "partials": lambda: functools.partial(print),
    "sentinels": object,
    "locks": threading.Lock,
    "library": json.JSONDecoder,
    "float": lambda: float("nan"),
    "complex": lambda: complex("nan"),
    "decimal": lambda: decimal.Decimal("nan"),
    "variables": lambda: contextvars.ContextVar("variable"),
}


def order_of(factory: Callable[[], object]) -> list[int]:
    members = []
    for _ in range(12):
        kept.append([factory() for _ in range(random.randrange(5))])
        members.append(factory())
    return [members.index(member) for member in set(members)]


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


def check_existing_tables() -> None:
    assert by_instance[early] == "found"
    assert Frozen(1) in {Frozen(1)}
    assert early.pay in {early.pay}
    assert int in copy._atomic_types
    gc.unfreeze()
    for table in gc.get_objects():
        if type(table) in (dict, set, frozenset, contextvars.Context):
            assert all(key in table for key in list(table) if type(key) not in (str, int)), table
    assert isinstance({}, collections.abc.Mapping)
    assert pickle.loads(pickle._dumps([1j, int | None])) == [1j, int | None]
    assert threading.main_thread() in threading._dangling


def check_names() -> None:
    for value in (
        int,
        decimal.Decimal,
        enum.Enum,
        argparse.Action,
        Plain,
        order_of,
        json.dumps,
        min,
        str.upper,
        logging,
    ):
        assert hash(value) == hash(value.__name__), value
    assert [hash(...), hash(NotImplemented)] == [hash("Ellipsis"), hash("NotImplemented")]
    assert hash(2.0) == hash(2 + 0j) == hash(decimal.Decimal(2)) == 2


def check_hashed_objects_are_freed() -> None:
    contents: weakref.WeakSet[Plain] = weakref.WeakSet()
    for _ in range(2000):
        holder = Slots()
        holder.content = Plain()
        contents.add(holder.content)
        hash(holder)
    assert len(contents) < 500


def results() -> list[object]:
    orders = {name: order_of(factory) for name, factory in FACTORIES.items()}
    check_names()
    check_hashed_objects_are_freed()
    unstable_literals = [size for size in range(3, 80) if literal_depends_on_other_modules(size)]
    check_existing_tables()
    return [hash("a"), unstable_literals, orders]
