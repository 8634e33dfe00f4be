"""A temporary PostgreSQL server with default durability."""

import os
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from processes import free_port, serve

# See "Server settings" in docs/postgresql.md. Baselines run on the same server.
SIZING = ["-c", "shared_buffers=2GB", "-c", "max_wal_size=8GB"]


@contextmanager
def start_postgres() -> Iterator[str]:
    """Yields the URL of an empty database."""
    found = shutil.which("postgres") or max(Path("/usr/lib/postgresql").glob("*/bin/postgres"), default=None)
    if not found:
        raise SystemExit("the PostgreSQL server is missing: install postgresql")
    programs, port, as_user = Path(found).resolve().parent, str(free_port()), []
    with tempfile.TemporaryDirectory() as name:
        data = Path(name, "data")
        # PostgreSQL refuses to run as root.
        if os.geteuid() == 0:
            shutil.chown(name, "postgres")
            as_user = ["setpriv", "--reuid=postgres", "--regid=postgres", "--clear-groups"]
        options = ["--auth=trust", "--username=postgres", "--encoding=UTF8", "--no-sync"]
        subprocess.run([*as_user, programs / "initdb", *options, data], cwd=name, check=True, stdout=subprocess.DEVNULL)
        address = ["-h", "127.0.0.1", "-p", port]
        command = [*as_user, programs / "postgres", "-D", data, "-k", name, *address, *SIZING]
        with serve(command, Path(name, "log"), {}, signal.SIGQUIT) as server:
            server.wait_until(lambda: subprocess.run([programs / "pg_isready", "-q", *address]).returncode == 0)
            yield f"postgres://postgres@127.0.0.1:{port}/postgres?sslmode=disable"
