"""The server and the database that a program has given a connection."""

import os
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Self

from wit_world.imports import sql

from .. import _trial

_VARIABLES = {
    "host": "PGHOST",
    "hostaddr": "PGHOSTADDR",
    "port": "PGPORT",
    "dbname": "PGDATABASE",
    "user": "PGUSER",
    "service": "PGSERVICE",
}
#: A host, a port and a database.
_Server = tuple[str | None, int | None, str | None]


@dataclass(frozen=True)
class Address:
    """A connection's parameters. Variables complete them only in a run, so that top-level code reads none."""

    parameters: frozenset[tuple[str, str]]

    @classmethod
    def from_parameters(cls, parameters: Mapping[str, Any]) -> Self:
        """Takes libpq's connection parameters, and the other drivers' name for `dbname`."""
        parameters = {"dbname": parameters.get("database"), **parameters}
        return cls(frozenset((name, str(parameters[name])) for name in _VARIABLES if parameters.get(name)))

    def connect(self) -> sql.Server:
        """Raises the host's error if the address is not the store's."""
        _trial.check("run SQL")
        # libpq could choose any of several hosts.
        accepted = [sql.connect(sql.Address(*server), False) for server in self._resolve()]
        return accepted[0]

    def _resolve(self) -> tuple[_Server, ...]:
        given = {name: os.environ.get(variable, "") for name, variable in _VARIABLES.items()} | dict(self.parameters)
        # A handler has no service file, so only an alias can say that a service is the store.
        hosts = (given["hostaddr"] or given["host"] or given["service"]).split(",")
        ports = given["port"].split(",")
        if len(ports) == 1:
            ports *= len(hosts)
        if len(ports) != len(hosts) or not all(not it or (it.isdecimal() and int(it) < 2**16) for it in ports):
            raise ValueError(f"the port {given['port']!r} is invalid; give one number, or one for each host")
        database = given["dbname"] or given["user"] or None
        pairs = zip(hosts, ports, strict=True)
        return tuple((host or None, int(port) if port else None, database) for host, port in pairs)
