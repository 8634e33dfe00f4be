"""The processes of the test services, and base classes for tests that run them against a fake host."""

import os
import subprocess
import unittest
from collections.abc import Iterable
from concurrent.futures import Future, ThreadPoolExecutor
from functools import cache
from pathlib import Path
from typing import Any, NamedTuple

from combinations import LANGUAGES, SELECTED, Combination
from databases import Database
from events import Blocker, Step, encode_script, new_key, new_name, now_ms, sql
from fake_host import FakeHost, Job
from fixture import LIMIT, Gate, until
from postgres_server import PostgresServer
from resources import AT_EXIT, SCRATCH

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]
TOOLS = Path(os.environ["SPRAG_TOOLS"])
COMMANDS: dict[str, list[str | Path]] = {
    "typescript": ["node", TOOLS / "typescript/service.mjs"],
    "python": [TOOLS / "python/bin/python", HERE / "python/service.py"],
    "dotnet": [ROOT / "tests/scripts/dotnet", TOOLS / "dotnet/Service.dll"],
}
ENVIRONMENT = os.environ | {"PYTHONPATH": str(ROOT / "host/clients/python")}
FAKE_TOKEN = new_name()
BACKGROUND = ThreadPoolExecutor(512)
ON_POSTGRESQL = [it for it in SELECTED if it.database == "postgresql"]


class Process:
    """A test service. README.md lists its variables."""

    def __init__(self, language: str, **variables: object) -> None:
        self.language = language
        self.variables = {name: str(value) for name, value in variables.items()}
        self.log = SCRATCH / f"{new_name()}.log"
        self.process: subprocess.Popen[bytes]

    def start(self) -> None:
        self.launch()
        self.await_ready()

    def launch(self) -> None:
        environment = ENVIRONMENT | self.variables
        with self.log.open("w") as log:
            self.process = subprocess.Popen(COMMANDS[self.language], env=environment, stdout=log, stderr=log)
        AT_EXIT.callback(self.kill)

    def await_ready(self) -> None:
        until(lambda: "ready" in self.lines or self.process.poll() is not None)
        assert "ready" in self.lines, f"the {self.language} service has exited:\n{self.log.read_text()}"

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    @property
    def lines(self) -> list[str]:
        return self.log.read_text().splitlines()

    @property
    def health(self) -> str | None:
        return next((line for line in reversed(self.lines) if line in ("healthy", "unhealthy")), None)

    def await_clean_exit(self) -> None:
        """The line `stopped` shows that `run` has returned, and that the library has not ended the process."""
        assert self.process.wait(LIMIT) == 0 and "stopped" in self.lines, self.log.read_text()


class Worker(Process):
    """A test service with a fake host of its own."""

    def __init__(self, name: str, language: str, host: FakeHost, **variables: object) -> None:
        super().__init__(language, SPRAG_URL=host.url, SPRAG_TOKEN=FAKE_TOKEN, **variables)
        self.name, self.host = name, host

    def send(self, event: bytes, **members: Any) -> dict[str, Any]:
        """Runs an event, and returns its result. The members are those of the `run` frame."""
        try:
            return self.host.start_event(event, **members).finish()
        except AssertionError as error:
            error.add_note(f"The log of {self.name} ends with:\n{self.log.read_text()[-3000:]}")
            raise

    def run(self, *steps: Step, **attributes: Any) -> dict[str, Any]:
        return self.send(encode_script(*steps, **attributes))

    def run_in_background(self, *steps: Step, **attributes: Any) -> Job:
        return self.host.start_event(encode_script(*steps, **attributes))


class Service(Worker):
    """A worker with a database."""

    def __init__(self, combination: Combination, database: Database, host: FakeHost, **variables: object) -> None:
        variables = {"DRIVER": combination.driver, "DATABASE_URL": database.url, "CONCURRENCY": 32} | variables
        super().__init__(str(combination), combination.language, host, **variables)
        self.combination, self.database = combination, database

    def read_outcomes(self, key: str) -> list[str | None]:
        return self.database.column("SELECT outcome FROM sprag_markers WHERE marker = ?", key)

    def insert_marker(self, outcome: str | None, session: str | None = None) -> str:
        """Returns its key."""
        key = new_key()
        statement = "INSERT INTO sprag_markers (marker, session, dispatched, outcome) VALUES (?, ?, ?, ?)"
        self.database.query(statement, key, session, now_ms(), outcome)
        return key


class Row:
    """A row that a job inserts with `insert`. Nothing prevents a second copy."""

    def __init__(self, database: Database) -> None:
        self.database, self.name = database, new_name()
        self.insert = sql(f"INSERT INTO writes (name) VALUES ('{self.name}')")

    @property
    def count(self) -> int:
        return len(self.database.query("SELECT 1 FROM writes WHERE name = ?", self.name))


def create_database(kind: str, server: PostgresServer | None = None) -> Database:
    database = Database(kind, server)
    database.query("CREATE TABLE writes (name text NOT NULL, value text)")
    database.query("CREATE TABLE uniques (name text PRIMARY KEY)")
    if not database.is_sqlite:
        # Stands for the application's own setting. A library that waits this long fails its test.
        name = database.column("SELECT current_database()")[0]
        database.query(f"ALTER DATABASE {name} SET lock_timeout = '1h'")
    return database


def start_service(
    combination: Combination, database: Database | None = None, host: FakeHost | None = None, **variables: object
) -> Service:
    """By default, the service gets a new database."""
    service = Service(combination, database or create_database(combination.database), host or FakeHost(), **variables)
    service.start()
    return service


@cache
def _start_shared(combination: Combination) -> Future[Service]:
    return BACKGROUND.submit(start_service, combination)


def shared_services(combinations: Iterable[Combination]) -> list[Service]:
    return [started.result() for started in [_start_shared(combination) for combination in combinations]]


def one_per_language() -> list[Combination]:
    """The first selected combination of each language on PostgreSQL."""
    return list({it.language: it for it in reversed(ON_POSTGRESQL)}.values())[::-1]


class ResultTestCase(unittest.TestCase):
    maxDiff = 4000

    def assert_result(self, actual: dict[str, Any], result: str, **members: Any) -> None:
        expected = {"result": result} | members
        self.assertEqual({name: actual.get(name) for name in expected}, expected, actual)

    def new_gate(self) -> Gate:
        gate = Gate()
        self.addCleanup(gate.open)
        return gate

    def new_blocker(self) -> Blocker:
        blocker = Blocker()
        self.addCleanup(blocker.release)
        return blocker

    def new_service(
        self,
        combination: Combination,
        database: Database | None = None,
        host: FakeHost | None = None,
        **variables: object,
    ) -> Service:
        """Starts a service that no other test shares."""
        service = start_service(combination, database, host, **variables)
        self.addCleanup(service.kill)
        return service


class ServiceTestCase(ResultTestCase):
    """`each_client` runs a test for each service of `combinations`. All such tests share these services."""

    combinations = SELECTED
    clients: list[Service]

    @classmethod
    def setUpClass(cls) -> None:
        if not cls.combinations:
            raise unittest.SkipTest("SPRAG_SERVICES selects no service for these tests")
        cls.clients = shared_services(cls.combinations)


class Library(NamedTuple):
    name: str
    language: str
    variables: dict[str, str]


LIBRARIES = [Library(language, language, {}) for language in LANGUAGES]
LIBRARIES += [Library("python-async", "python", {"STYLE": "async"})] if "python" in LANGUAGES else []


@unittest.skipUnless(LIBRARIES, "SPRAG_SERVICES selects no language")
class LibraryTestCase(ResultTestCase):
    """`each_client` runs a test for each library. The test starts its own worker, which has no database."""

    clients = LIBRARIES

    def start_worker(self, library: Library, host: FakeHost | None = None, **variables: object) -> Worker:
        """By default the lease is so short that a `hello` follows every 100 ms."""
        host = host or FakeHost(lease_ms=300)
        worker = Worker(library.name, library.language, host, **library.variables, **variables)
        worker.start()
        self.addCleanup(worker.kill)
        return worker
