"""An installation whose data outlives its hosts, and the counters of its PostgreSQL server."""

import json
import os
import shutil
import signal
import sqlite3
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from components import POSTGRES_ENGINE
from postgres import start_postgres_server
from processes import Host, Server, request, start_host

PSQL = ["psql", "--no-psqlrc", "--quiet", "--no-align", "--tuples-only", "--set=ON_ERROR_STOP=1"]
# Keeps the benchmark's own statements out of the statistics.
UNTRACKED = "&options=-cpg_stat_statements.track%3Dnone"
# Charges fail, and nothing else does: release 0.4.0 counts a run's wait for a busy machine.
FILLING = 'config.outage = "yes", limits.time = "1m"'


def api(host: Host, path: str, body: object = None) -> Any:
    return json.loads(request(host.port, path, body, host.token))


def call(host: Host, session: str, call_id: str) -> object:
    """Returns the number of messages that the session has processed."""
    return api(host, f"/api/call/q?type=Work&session={session}&id={call_id}&timeout=55s", {})


def expect(subject: str, found: object, expected: object) -> None:
    if found != expected:
        raise SystemExit(f"{subject}: expected {expected}, but found {found}")


@dataclass(frozen=True)
class Installation:
    """Without a `database`, it has the embedded engine."""

    directory: Path
    #: The handler, as each binary has built it.
    components: dict[Path, Path]
    database: Server | None
    url: str

    def configure(self, sprag: Path, is_filling: bool = False, endpoints: int = 1) -> Path:
        """Returns the host's directory."""
        directory = self.directory / "host"
        (directory / "handlers").mkdir(parents=True, exist_ok=True)
        shutil.copy(self.components[sprag], directory / "handlers/h.wasm")
        config = POSTGRES_ENGINE if self.database else ""
        config += f'handler.h = {{ grant = ["state"], {FILLING if is_filling else "config = {}"} }}\n'
        config += "".join(f'[[endpoint]]\nname = "q{number or ""}"\nhandlers = ["h"]\n' for number in range(endpoints))
        (directory / "sprag.toml").write_text(config)
        return directory

    def upgrade(self, sprag: Path) -> None:
        command: list[str | Path] = [sprag, "upgrade", "--apply", "--yes"]
        environment = os.environ | {"DATABASE": self.url}
        subprocess.run(command, cwd=self.configure(sprag), env=environment, check=True, stdout=subprocess.DEVNULL)

    @contextmanager
    def run(self, sprag: Path, is_filling: bool = False, endpoints: int = 1) -> Iterator[Host]:
        """Yields a ready host."""
        directory = self.configure(sprag, is_filling, endpoints)
        with start_host([sprag, "run", "--config", directory / "sprag.toml"], directory, DATABASE=self.url) as host:
            host.server.wait_until(lambda: request(host.port, "/readyz", token=host.token))
            host.wait_for_handler("Work")
            yield host
            host.server.process.send_signal(signal.SIGTERM)
            expect("the host's exit code", host.server.process.wait(), 0)

    def servers(self, host: Host) -> list[Server]:
        return [host.server, self.database] if self.database else [host.server]

    def open_file(self) -> closing[sqlite3.Connection]:
        return closing(sqlite3.connect(self.directory / "host/.sprag/engine.db", isolation_level=None))

    def psql(self, statements: str) -> str:
        return subprocess.check_output([*PSQL, self.url + UNTRACKED], input=statements, text=True).strip()

    def number(self, query: str) -> int:
        if self.database:
            return int(self.psql(query))
        with self.open_file() as file:
            return int(file.execute(query).fetchall()[0][0])

    def stored_bytes(self) -> int:
        if self.database:
            return self.number("SELECT pg_database_size(current_database())")
        pages = self.number("PRAGMA page_count") - self.number("PRAGMA freelist_count")
        return pages * self.number("PRAGMA page_size")

    def statements(self) -> int:
        """Those that clients have sent to PostgreSQL, including BEGIN and COMMIT. SQLite does not count them."""
        return self.number("SELECT coalesce(sum(calls), 0) FROM pg_stat_statements") if self.database else 0

    @contextmanager
    def hold_snapshot(self) -> Iterator[None]:
        if not self.database:
            with self.open_file() as file:
                file.executescript("BEGIN; SELECT count(*) FROM endpoint")
                yield
            return
        with subprocess.Popen([*PSQL, self.url], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as reader:
            assert reader.stdin and reader.stdout
            print("BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY; SELECT 1;", file=reader.stdin, flush=True)
            expect("the snapshot's query", reader.stdout.readline(), "1\n")
            yield


@contextmanager
def create_installation(engine: str, components: dict[Path, Path]) -> Iterator[Installation]:
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        if engine == "embedded":
            yield Installation(directory, components, None, "")
            return
        server, url = stack.enter_context(start_postgres_server("shared_preload_libraries=pg_stat_statements"))
        installation = Installation(directory, components, server, url)
        installation.psql("CREATE EXTENSION pg_stat_statements")
        yield installation
