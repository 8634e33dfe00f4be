"""A temporary PostgreSQL server with default durability."""

import os
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from processes import Server, free_port, serve

# See "Server settings" in docs/run/postgresql.md. Baselines run on the same server.
SIZING = ["-c", "shared_buffers=2GB", "-c", "max_wal_size=8GB"]


def find_programs() -> Path:
    found = shutil.which("postgres") or max(Path("/usr/lib/postgresql").glob("*/bin/postgres"), default=None)
    if not found:
        raise SystemExit("the PostgreSQL server is missing: install postgresql")
    return Path(found).resolve().parent


@contextmanager
def start_postgres_server(*settings: str) -> Iterator[tuple[Server, str]]:
    """Yields the server and the URL of an empty database. Each setting is NAME=VALUE."""
    programs = find_programs()
    port = str(free_port())
    as_user = []
    with tempfile.TemporaryDirectory() as name:
        data = Path(name, "data")
        # PostgreSQL refuses to run as root.
        if os.geteuid() == 0:
            shutil.chown(name, "postgres")
            as_user = ["setpriv", "--reuid=postgres", "--regid=postgres", "--clear-groups"]
        options = ["--auth=trust", "--username=postgres", "--encoding=UTF8", "--no-sync"]
        subprocess.run([*as_user, programs / "initdb", *options, data], cwd=name, check=True, stdout=subprocess.DEVNULL)
        address = ["-h", "127.0.0.1", "-p", port]
        command = [*as_user, programs / "postgres", "-D", data, "-k", name, *address, *SIZING, "--timezone=UTC"]
        command += [f"--{setting}" for setting in settings]
        with serve(command, Path(name, "log"), {}, signal.SIGQUIT) as server:
            server.wait_until(lambda: subprocess.run([programs / "pg_isready", "-q", *address]).returncode == 0)
            yield server, f"postgres://postgres@127.0.0.1:{port}/postgres?sslmode=disable"


@contextmanager
def start_postgres() -> Iterator[str]:
    """Yields the URL of an empty database."""
    with start_postgres_server() as (_, url):
        yield url
