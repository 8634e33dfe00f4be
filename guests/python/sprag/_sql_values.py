"""Converts between Python values and the values of typed SQL statements."""

import json
from collections.abc import Callable
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from enum import Enum
from typing import Any
from uuid import UUID

from wit_world.imports import sql

from ._arguments import since_epoch, to_json, to_text, wrong_type
from ._json import JsonNumber, loads

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_MICROSECOND = timedelta(microseconds=1)


class Json:
    """A parameter that is sent as JSON although it is a list, a string or another scalar."""

    def __init__(self, value: object) -> None:
        self.text = to_json("value", value).decode()


def _to_scalar(name: str, value: object) -> Any:
    match value:
        case None:
            return sql.Scalar_Null()
        case Enum():
            return _to_scalar(name, value.value)
        case bool():
            return sql.Scalar_Boolean(value)
        case int() if -(2**63) <= value < 2**63:
            return sql.Scalar_Integer(value)
        case int():
            return sql.Scalar_Decimal(str(value))
        case Decimal() | JsonNumber():
            return sql.Scalar_Decimal(str(value))
        case float():
            return sql.Scalar_Float(value)
        case str():
            return sql.Scalar_Text(to_text(name, value))
        case bytes() | bytearray() | memoryview():
            return sql.Scalar_Bytes(bytes(value))
        case UUID():
            return sql.Scalar_Uuid(str(value))
        case datetime():
            return sql.Scalar_Timestamp(since_epoch(value) // _MICROSECOND)
        case date():
            return sql.Scalar_Date(value.isoformat())
        case dict():
            return sql.Scalar_Json(to_json(name, value).decode())
        case Json():
            return sql.Scalar_Json(value.text)
    raise wrong_type(name, "a SQL value (pass other data with sql.Json)", value)


def to_typed(name: str, value: object) -> Any:
    if isinstance(value, list | tuple):
        return sql.TypedValue_Array([_to_scalar(f"{name}[{index}]", element) for index, element in enumerate(value)])
    return sql.TypedValue_Scalar(_to_scalar(name, value))


def _from_scalar(scalar: Any) -> Any:
    match scalar:
        case sql.Scalar_Null():
            return None
        case sql.Scalar_Decimal():
            return Decimal(scalar.value)
        case sql.Scalar_Uuid():
            return UUID(scalar.value)
        case sql.Scalar_Timestamp():
            return _EPOCH + scalar.value * _MICROSECOND
        case sql.Scalar_Date():
            return date.fromisoformat(scalar.value)
        case sql.Scalar_Json():
            return loads(scalar.value)
    return scalar.value


def from_typed(value: Any) -> Any:
    if isinstance(value, sql.TypedValue_Array):
        return [_from_scalar(element) for element in value.value]
    return _from_scalar(value.value)


_FROM_JSON: dict[Any, Callable[[Any], object]] = {
    sql.JsonCase.DECIMAL: Decimal,
    sql.JsonCase.TIMESTAMP: lambda micros: _EPOCH + micros * _MICROSECOND,
    sql.JsonCase.UUID: UUID,
    sql.JsonCase.JSON: loads,
    sql.JsonCase.DATE: date.fromisoformat,
}


def _from_column(column: Any) -> list[Any]:
    if isinstance(column, sql.ColumnValues_Typed):
        return list(map(from_typed, column.value))
    case, text = column.value
    elements: list[Any] = json.loads(text)
    convert = _FROM_JSON.get(case)
    return [None if element is None else convert(element) for element in elements] if convert else elements


def to_tuples(result: Any) -> list[tuple[Any, ...]]:
    """The rows of a result of `query-columns`."""
    return list(zip(*map(_from_column, result.values), strict=True)) if result.values else [()] * result.row_count
