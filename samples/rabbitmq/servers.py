"""Temporary RabbitMQ and PostgreSQL servers on loopback."""

import os
import pwd
import secrets
import shutil
import signal
import socket
import subprocess
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from pathlib import Path


def free_ports(count: int) -> int:
    """Returns the first of `count` consecutive free ports, below the range that outgoing connections use."""
    for _ in range(100):
        first = 7000 + secrets.randbelow(2900)
        with suppress(OSError), ExitStack() as sockets:
            for port in range(first, first + count):
                sockets.enter_context(socket.socket()).bind(("127.0.0.1", port))
            return first
    raise SystemExit("cannot find free ports on 127.0.0.1")


def is_listening(port: int) -> bool:
    with socket.socket() as client:
        return client.connect_ex(("127.0.0.1", port)) == 0


def postgres_program(name: str) -> Path:
    installed = sorted(Path("/usr/lib/postgresql").glob("*/bin/initdb"))
    initdb = installed[-1] if installed else shutil.which("initdb")
    if not initdb:
        raise SystemExit("PostgreSQL is missing: install the package postgresql")
    return Path(initdb).with_name(name)


class Servers(ExitStack):
    """Stops its processes and deletes their files on exit."""

    def __init__(self) -> None:
        super().__init__()
        self.directory = self.create_directory()
        self.processes: dict[str, subprocess.Popen[bytes]] = {}

    def create_directory(self) -> Path:
        return Path(self.enter_context(tempfile.TemporaryDirectory(prefix="sprag-sample-")))

    def start(self, name: str, *command: str | Path, stop: signal.Signals = signal.SIGKILL) -> None:
        # setpriv stops the process even if this script is killed.
        command = ("setpriv", "--pdeathsig", stop.name, *command)
        with (self.directory / f"{name}.log").open("w") as log:
            process = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True
            )
        self.processes[name] = self.enter_context(process)
        self.callback(process.send_signal, stop)

    def wait_for(self, subject: str, condition: Callable[[], object]) -> None:
        deadline = time.monotonic() + 180
        while not condition():
            exited = [name for name, process in self.processes.items() if process.poll() is not None]
            if exited or time.monotonic() > deadline:
                logs = "".join((self.directory / f"{name}.log").read_text() for name in exited or self.processes)
                problem = f"{exited[0]} exited" if exited else "timed out"
                raise SystemExit(f"{logs}\n{problem} while waiting for {subject}")
            time.sleep(0.1)

    def start_rabbitmq(self) -> str:
        port = free_ports(3)
        self.start("RabbitMQ", Path(__file__).with_name("local-rabbitmq"), self.directory / "rabbitmq", str(port))
        self.wait_for("RabbitMQ", lambda: is_listening(port))
        return f"amqp://guest:guest@127.0.0.1:{port}"

    def start_postgres(self) -> str:
        """Returns the URL, and points this process's PG* variables at the server."""
        home, port, password = self.create_directory(), str(free_ports(1)), secrets.token_hex(16)
        for name in [name for name in os.environ if name.startswith("PG")]:
            del os.environ[name]
        os.environ.update(PGHOST="127.0.0.1", PGPORT=port, PGUSER="postgres", PGPASSWORD=password)
        (home / "password").write_text(password)
        account = []
        # PostgreSQL refuses to run as root.
        if os.geteuid() == 0:
            nobody = pwd.getpwnam("nobody")
            account = [f"--reuid={nobody.pw_uid}", f"--regid={nobody.pw_gid}", "--clear-groups"]
            for path in (home, home / "password"):
                os.chown(path, nobody.pw_uid, nobody.pw_gid)
        options = ["-Ddata", "-Upostgres", "-EUTF8", "--no-locale", "--no-sync", "-Ascram-sha-256", "--pwfile=password"]
        initdb = ["setpriv", *account, str(postgres_program("initdb")), *options]
        subprocess.run(initdb, cwd=home, check=True, stdout=subprocess.DEVNULL)
        options = ["-D", str(home / "data"), "-h", "127.0.0.1", "-k", ""]
        self.start("PostgreSQL", *account, postgres_program("postgres"), *options, stop=signal.SIGQUIT)
        self.wait_for("PostgreSQL", lambda: subprocess.call([postgres_program("pg_isready"), "--quiet"]) == 0)
        return f"postgres://postgres:{password}@127.0.0.1:{port}/postgres?sslmode=disable"
