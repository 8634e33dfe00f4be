"""A PostgreSQL server that a test can restart, crash or turn into a standby."""

import os
import shutil
import signal
import subprocess
import tempfile
from pathlib import Path

import psycopg
from fixture import LIMIT, until
from postgres import find_programs
from resources import AT_EXIT, reserve_port

# PostgreSQL and PgBouncer refuse to run as root.
AS_USER = ["setpriv", "--reuid=postgres", "--regid=postgres", "--clear-groups"] if os.geteuid() == 0 else []
# Without fsync, a commit still survives a crash of the server. Only a crash of the machine would lose it.
SETTINGS = ["--max_connections=600", "--fsync=off", "--timezone=UTC"]
FAST_SHUTDOWN, CRASH = signal.SIGINT, signal.SIGQUIT


def create_server_directory() -> Path:
    directory = Path(AT_EXIT.enter_context(tempfile.TemporaryDirectory(prefix="sprag-postgres-")))
    if AS_USER:
        shutil.chown(directory, "postgres")
    return directory


class PostgresServer:
    def __init__(self) -> None:
        """Creates the server, and starts it."""
        self.programs, self.directory, self.port = find_programs(), create_server_directory(), reserve_port()
        self.url = f"postgres://postgres@127.0.0.1:{self.port}/postgres?sslmode=disable"
        options = ["--auth=trust", "--username=postgres", "--encoding=UTF8", "--no-sync"]
        command = [*AS_USER, str(self.programs / "initdb"), *options, "data"]
        subprocess.run(command, cwd=self.directory, check=True, stdout=subprocess.DEVNULL)
        self.start()

    def start(self) -> None:
        address = ["-h", "127.0.0.1", "-p", str(self.port)]
        command = [*AS_USER, str(self.programs / "postgres"), "-D", "data", "-k", "", *address, *SETTINGS]
        with (self.directory / "log").open("a") as log:
            self.process = subprocess.Popen(command, cwd=self.directory, stdout=log, stderr=log)
        AT_EXIT.callback(self.stop, CRASH)
        probe = [str(self.programs / "pg_isready"), "-q", *address]
        until(lambda: subprocess.run(probe).returncode == 0 or self.process.poll() is not None)
        assert self.process.poll() is None, (self.directory / "log").read_text()[-3000:]

    def stop(self, mode: signal.Signals = FAST_SHUTDOWN) -> None:
        self.process.send_signal(mode)
        self.process.wait(LIMIT)

    def execute(self, statement: str) -> None:
        with psycopg.connect(self.url, autocommit=True) as connection:
            connection.execute(statement)

    def restart_as_standby(self) -> None:
        self.stop()
        (self.directory / "data/standby.signal").touch()
        self.start()

    def promote(self) -> None:
        self.execute(f"SELECT pg_promote(wait_seconds => {LIMIT})")
