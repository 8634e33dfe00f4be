"""Replaces the result types of componentize-py."""

from dataclasses import dataclass
from typing import Any


@dataclass
class Ok:
    value: Any


@dataclass(eq=False)
class Err(Exception):
    value: Any
