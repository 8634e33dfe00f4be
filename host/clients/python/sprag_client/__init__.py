"""Send to, call and query Sprag handlers from an application."""

from ._client import AsyncSprag, Sprag
from ._types import CallFailed, CallPending, CallReference, Message, OutcomeUnknown, Repeat, Reply, SpragError

__all__ = [
    "AsyncSprag",
    "CallFailed",
    "CallPending",
    "CallReference",
    "Message",
    "OutcomeUnknown",
    "Repeat",
    "Reply",
    "Sprag",
    "SpragError",
]
