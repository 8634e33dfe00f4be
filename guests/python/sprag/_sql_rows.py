"""Turns a result's rows into dictionaries."""

from collections.abc import ItemsView, Iterable, Iterator, ValuesView
from typing import Any

from . import failed


class _Ambiguous:
    def __repr__(self) -> str:
        return "<several columns>"


class _AmbiguousRow(dict[str, Any]):
    """A row with a name that several columns have. Reading it fails, also in a copy of the row or in its JSON."""

    def __getitem__(self, name: str) -> Any:
        value = super().__getitem__(name)
        if isinstance(value, _Ambiguous):
            raise failed("sql-column", f"several columns are named {name}; rename them with AS, or use Database.tuples")
        return value

    def __iter__(self) -> Iterator[str]:
        """With this override, `dict(row)` and `**row` read through `__getitem__`."""
        return super().__iter__()

    def get(self, name: str, default: Any = None) -> Any:
        return self[name] if name in self else default  # noqa: SIM401

    def setdefault(self, name: str, default: Any = None) -> Any:
        super().setdefault(name, default)
        return self[name]

    def pop(self, name: str, *default: Any) -> Any:
        self.get(name)
        return super().pop(name, *default)

    def items(self) -> Any:
        return ItemsView(self)

    def values(self) -> Any:
        return ValuesView(self)


def to_dictionaries(columns: list[str], values: Iterable[Iterable[Any]]) -> list[dict[str, Any]]:
    # A keyword argument would make each call of `zip` much slower.
    rows = [dict(zip(columns, row)) for row in values]  # noqa: B905
    if not rows or len(rows[0]) == len(columns):
        return rows
    ambiguous = {name: _Ambiguous() for name in columns if columns.count(name) > 1}
    return [_AmbiguousRow(row | ambiguous) for row in rows]
