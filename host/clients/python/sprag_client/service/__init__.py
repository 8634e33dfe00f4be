"""Receive messages in an application's own process, as a Sprag service handler.

The adapters for `once` are in the submodules `dbapi`, `sqlalchemy`, `django` and `driver`.
"""

from ._database import AsyncDatabase, Database
from ._delivery import Delivery
from ._failures import Failure, dead_letter, discard, failed, transient
from ._service import Service
from ._tables import create_tables, purge, schema
from ._worker import Worker, WorkerOptions

__all__ = [
    "AsyncDatabase",
    "Database",
    "Delivery",
    "Failure",
    "Service",
    "Worker",
    "WorkerOptions",
    "create_tables",
    "dead_letter",
    "discard",
    "failed",
    "purge",
    "schema",
    "transient",
]
