"""Runs the released binary in the current directory, on a chosen date."""

import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path
from typing import Any
from urllib.error import HTTPError
from urllib.request import Request, urlopen


def run(*command: str | Path) -> str:
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout


def psql(statements: str) -> str:
    return run("psql", "--no-psqlrc", "--set=ON_ERROR_STOP=1", "--command", statements)


def wait_until(description: str, condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + 120
    while not condition():
        if time.monotonic() > deadline:
            sys.exit(f"timed out waiting for {description}")
        time.sleep(0.2)


@dataclass
class Host:
    address: str
    token: str
    process: subprocess.Popen[bytes]

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def get_text(self, path: str) -> str:
        with urlopen(Request(self.address + path, headers={"Authorization": f"Bearer {self.token}"})) as response:
            return response.read().decode()

    def get(self, path: str) -> Any:
        return json.loads(self.get_text(path))

    def exchange(self, path: str, body: Any = None) -> dict[str, Any]:
        """Posts `body`, or gets `path` without one. An error status is a result too."""
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": "application/json"}
        request = Request(self.address + path, None if body is None else json.dumps(body).encode(), headers)
        try:
            response = urlopen(request)
        except HTTPError as error:
            response = error
        with response:
            return {"status": response.status, "body": json.loads(response.read() or "null")}


@contextmanager
def configured(placeholder: str, address: str) -> Iterator[None]:
    """Puts a server's address into sprag.toml. The recording keeps the placeholder, for the address of a test."""
    file = Path("sprag.toml")
    template = file.read_text()
    file.write_text(template.replace(placeholder, address))
    yield
    file.write_text(template)


@contextmanager
def shifted_database_clock(seconds: int) -> Iterator[None]:
    """Replaces the function from which Sprag reads a PostgreSQL server's time, in this database only."""
    psql(f"""
        ALTER FUNCTION clock_timestamp RENAME TO real_clock;
        CREATE FUNCTION pg_catalog.clock_timestamp() RETURNS timestamptz
            RETURN real_clock() + make_interval(secs => {seconds})""")
    yield
    psql("DROP FUNCTION clock_timestamp; ALTER FUNCTION real_clock RENAME TO clock_timestamp")


@contextmanager
def started_host(sprag: Path, variables: Mapping[str, str]) -> Iterator[Host]:
    """Runs a host with these additional environment variables."""
    # As in tests/scripts/identity.sh.
    identity = {"IDENTITY_ENDPOINT": "http://127.0.0.1:0/", "IDENTITY_HEADER": "unused"}
    host_file = Path(".sprag/host.json")
    host_file.unlink(missing_ok=True)
    with subprocess.Popen([sprag, "run"], env={**os.environ, **identity, **variables}) as process:
        try:
            wait_until("the host to start", lambda: host_file.exists() or process.poll() is not None)
            if process.returncode is not None:
                sys.exit("the host did not start")
            details = json.loads(host_file.read_text())
            yield Host(details["address"], details["token"], process)
            if process.returncode == -signal.SIGKILL:
                return
            process.terminate()
            if process.wait(120) != 0:
                sys.exit("the host did not stop cleanly")
        finally:
            process.kill()


@contextmanager
def running_host(sprag: Path, year: int, outages: Sequence[str] = ()) -> Iterator[Host]:
    """Runs a host whose clock, like the database's, starts on 1 January of `year`.

    `outages` names the handlers that simulate an outage.
    """
    shift = int(datetime(year, 1, 1, tzinfo=UTC).timestamp() - time.time())
    run("cc", "-shared", "-fPIC", "-o", "shifted_clock.so", Path(__file__).with_name("shifted_clock.c"))
    variables = {
        "LD_PRELOAD": "./shifted_clock.so",
        "CLOCK_SHIFT": str(shift),
        **{f"SPRAG_HANDLER__{handler.upper()}__CONFIG__OUTAGE": "yes" for handler in outages},
    }
    with shifted_database_clock(shift), started_host(sprag, variables) as host:
        yield host
