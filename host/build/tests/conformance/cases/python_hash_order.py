"""Builds the same sets at other addresses in each message, with other steps in between, and reports their orders."""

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
import os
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
loop = sys.modules["sprag._workflow_loop"]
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


@dataclass(frozen=True)
class Job:
    code: object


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
        loop.run_step(lambda: len({factory() for _ in range(random.randrange(5))}))
        members.append(factory())
    loop.run_step(lambda: factory is json.JSONDecoder and hash(random.choice(members)))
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


def check_checksum() -> None:
    before = loop.hash_checksum()
    loop.run_step(lambda: [*iter({early, Plain()})])
    assert {Plain: 1}[Plain] == sum({1})
    assert loop.hash_checksum() == before
    for use in (lambda: {object()}, lambda: {early}, lambda: next(iter({order_of}))):
        use()
        assert loop.hash_checksum() != before
        before = loop.hash_checksum()


def add_to_list(members: set[object]) -> None:
    copied: list[object] = []
    copied += members


READERS: dict[str, Callable[[set[object]], object]] = {
    "first": lambda members: next(iter(members)),
    "list": lambda members: list(members),
    "frozenset": lambda members: list(frozenset(members)),
    "tuple": lambda members: tuple(members),
    "pop": lambda members: members.pop(),
    "star": lambda members: [*members],
    "sorted": lambda members: sorted(members, key=callable),
    "extend": lambda members: [].extend(members),
    "fromkeys": lambda members: dict.fromkeys(members),
    "add": add_to_list,
}


def check_renames_change_the_checksum() -> None:
    hashes = loop.hash_checksum.__self__

    def checksum(read: Callable[[set[object]], object], member: object) -> bytes | None:
        hashes._checksum = None
        read({0, "text", member})
        return loop.hash_checksum()

    for name, read in READERS.items():
        assert checksum(read, (1, Job("text"))) is None, name
        for wrap in (lambda cls: cls, lambda cls: (1, cls), Job):
            old, rebuilt, renamed = (checksum(read, wrap(type(it, (), {}))) for it in ("Old", "Old", "New"))
            assert old == rebuilt != renamed, name


def causes_replay(step: Callable[[], object]) -> bool:
    draws: list[int] = []
    original = os.urandom
    os.urandom = draws.append
    loop.run_step(step)
    os.urandom = original
    return draws == [32]


def check_steps_that_could_change_the_checksum_cause_a_replay() -> None:
    decoder = json.JSONDecoder()
    assert causes_replay(lambda: by_instance[early])
    assert causes_replay(lambda: list({Plain, Slots}))
    assert causes_replay(lambda: hash((decoder, 1)))
    assert not causes_replay(lambda: len([*{Plain(), object(), "text"}, {Plain: 1}[Plain]]))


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
    check_checksum()
    check_hashed_objects_are_freed()
    unstable_literals = [size for size in range(3, 80) if literal_depends_on_other_modules(size)]
    checksum = loop.hash_checksum().decode()
    check_renames_change_the_checksum()
    check_steps_that_could_change_the_checksum_cause_a_replay()
    check_existing_tables()
    return [hash("a"), unstable_literals, orders, checksum]
