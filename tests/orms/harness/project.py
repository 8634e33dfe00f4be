"""Turns a suite into a handler project, and runs it with the real driver and on a host."""

import json
import os
import re
import shutil
import subprocess
import sys
import time
import tomllib
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from http.client import HTTPConnection
from itertools import count
from pathlib import Path

from processes import LOOPBACK_IDENTITY, start_host

HERE = Path(__file__).resolve().parent
MAKE_VENV = HERE.parents[1] / "scripts/make-venv"
# Handlers run in UTC. The caller's own database settings must not reach a suite.
ENVIRONMENT = {name: value for name, value in os.environ.items() if not name.startswith(("PG", "DATABASE_URL"))}
ENVIRONMENT |= LOOPBACK_IDENTITY | {"TZ": "UTC", "LC_ALL": "C.UTF-8"}
RESULT_PREFIX = "result: "
JOB_TABLES = HERE / "jobs.sql"
POSTGRES_STORE = """
host.engine = "main"
store.main = { kind = "postgres", url = "env:STORE_URL", sql_role = "application" }
"""
EMBEDDED_STORE = """
host.migrations = "migrations"
store.main = { kind = "embedded" }
"""
CONFIG = """
endpoint = [{{ name = "probe", store = "main", inbox = {{ mode = "transaction" }} }}]

[handler.probe]
grant = {grants}
config = {{}}
isolation = "{isolation}"
limits = {{ time = "2m", sql_time = "1m", memory = "{memory}" }}
"""


class CheckFailed(Exception):
    pass


class SuiteHost:
    # The hosts of all passes share an inbox, which would answer a repeated id with its earlier result.
    ids = count()

    def __init__(self, sprag: Path, directory: Path, **variables: str) -> None:
        self.variables = variables
        self.command: list[object] = [sprag, "run", "--config", directory / "sprag.toml"]
        self.directory = directory
        self.stack = ExitStack()

    def start(self) -> None:
        (self.directory / ".sprag/host.json").unlink(missing_ok=True)
        self.host = self.stack.enter_context(start_host(self.command, self.directory, **self.variables))
        self.host.wait_for_handler("step")

    def kill(self) -> None:
        self.stack.close()

    def wait_until(self, condition: Callable[[], bool]) -> None:
        deadline = time.monotonic() + 60
        self.host.server.wait_until(lambda: condition() or time.monotonic() > deadline)
        if not condition():
            raise CheckFailed(f"timed out\n{self.host.server.log.read_text()[-2000:]}")

    def post(self, mode: str, body: dict, call_id: str = "", timeout: str = "60s") -> tuple[int, str]:
        """Each call has its own session, because a failure blocks it."""
        call_id = call_id or f"call-{next(self.ids)}"
        path = f"/api/call/probe?type={mode}&session={call_id}&id={call_id}&timeout={timeout}"
        headers = {"authorization": f"Bearer {self.host.token}", "content-type": "application/json"}
        with closing(HTTPConnection("127.0.0.1", self.host.port)) as connection:
            connection.request("POST", path, json.dumps(body), headers)
            response = connection.getresponse()
            return response.status, response.read().decode()

    def call(self, mode: str, body: dict, call_id: str = "") -> object:
        status, response = self.post(mode, body, call_id)
        if status != 200:
            raise CheckFailed(f"{status} {response}")
        return json.loads(json.loads(response))


class Project:
    def __init__(self, sprag: Path, suite: Path, parent: Path, is_ci: bool) -> None:
        self.sprag = sprag
        self.build_output = ""
        self.suite = suite
        self.name = suite.name
        self.directory = parent / "probe"
        self.reference = parent / "reference"
        self.settings = tomllib.loads((suite / "suite.toml").read_text())
        self.is_python = self.settings["language"] == "python"
        self.is_ci = is_ci
        self.has_jobs = any(suite.glob("jobs.*"))
        # CI runs the jobs only on PostgreSQL, and without their requests.
        self.jobs_send_requests = self.has_jobs and not is_ci
        self.has_http = self.settings.get("http") or self.jobs_send_requests
        inherited = {name: os.environ[name] for name in ("SPRAG_SEED", "SPRAG_SOAK") if name in os.environ}
        self.variables = self.settings.get("env", {}) | inherited

    def run(self, *command: str | Path, directory: Path | None = None, **variables: str) -> str:
        environment = ENVIRONMENT | self.variables | variables
        result = subprocess.run(command, cwd=directory or self.directory, env=environment, capture_output=True)
        output = (result.stdout + result.stderr).decode(errors="replace")
        if result.returncode != 0:
            raise CheckFailed(output)
        return output

    def install(self) -> None:
        self.directory.parent.mkdir()
        # Without HTTP, these are the imports of samples/bank, whose interpreters are prepared already.
        imports = "state,sql,config,http" if self.has_http else "sql,config"
        options = ["--lang", self.settings["language"], "--with", imports]
        self.run(self.sprag, "new", "probe", *options, directory=self.directory.parent)
        shutil.copytree(self.suite, self.directory, dirs_exist_ok=True)
        packages = self.settings["packages"]
        if self.is_python:
            for name in ("handler.py", "first_use.py"):
                shutil.copy(HERE / name, self.directory)
            (self.directory / "requirements.txt").write_text("\n".join(packages))
            install = [MAKE_VENV, self.directory.parent / "installer", "--no-compile", "--target", self.reference]
            self.run(*install, *packages, *self.settings.get("reference_packages", []))
            shutil.copytree(self.suite, self.reference, dirs_exist_ok=True)
            for name in ("reference.py", "first_use.py"):
                shutil.copy(HERE / name, self.reference)
        else:
            for name in ("handler.js", "reference.mjs"):
                shutil.copy(HERE / name, self.directory)
            options = ["--save-exact", "--ignore-scripts", "--no-audit", "--no-fund", "--prefer-offline"]
            self.run("npm", "install", *options, *packages)
        for command in self.settings.get("prepare", []):
            self.run(*command)

    @contextmanager
    def start_reference(
        self, url: str, variables: dict[str, str]
    ) -> Iterator[tuple[list[str], Callable[[str], object]]]:
        """Yields the names of the cases, and a function that runs one with the real driver."""
        command = [sys.executable, "-S", "reference.py"] if self.is_python else ["node", "reference.mjs"]
        directory = self.reference if self.is_python else self.directory
        environment = ENVIRONMENT | self.variables | variables | {"DATABASE_URL": url}
        pipe = subprocess.PIPE
        with subprocess.Popen(command, cwd=directory, env=environment, stdin=pipe, stdout=pipe, text=True) as process:

            def read_result(subject: str) -> object:
                for line in process.stdout:
                    if line.startswith(RESULT_PREFIX):
                        return json.loads(line.removeprefix(RESULT_PREFIX))
                    print(line, end="")
                raise CheckFailed(f"{subject} failed with the real driver")

            def run_case(case: str) -> object:
                print(case, file=process.stdin, flush=True)
                return read_result(case)

            try:
                yield read_result("importing the suite"), run_case
            finally:
                process.kill()

    def read_schema(self) -> str:
        return (self.suite / "schema.sql").read_text() + (JOB_TABLES.read_text() if self.has_jobs else "")

    def build(self, urls: list[str]) -> None:
        """Grants the handler requests to `urls`."""
        grants = ["sql:main"]
        if self.has_http:
            grants += ["state", *(url.replace("//", "") for url in urls)]
        config = CONFIG.format_map({"isolation": "message", "memory": "64MiB", "grants": grants} | self.settings)
        config += self.settings.get("handler", "")
        config += "".join(f"env.{name} = {json.dumps(value)}\n" for name, value in self.variables.items())
        (self.directory / "sprag.toml").write_text(POSTGRES_STORE + config)
        self.build_output = self.run(self.sprag, "build")

    def check_warm_up(self, host: SuiteHost) -> None:
        """The warm-up is part of the build, or of the load if top-level code reads a variable."""
        output = self.build_output + host.host.server.log.read_text()
        found = re.findall(r"cannot (?:warm up|import) .*", output)
        expected = self.settings.get("warnings", [])
        if len(found) != len(expected) or not all(text in line for text, line in zip(expected, found, strict=True)):
            raise CheckFailed(f"expected the warnings {expected}, but got {found}")

    @contextmanager
    def serve(self, url: str, time_zone: str | None = None) -> Iterator[SuiteHost]:
        """Unless the database's time zone is UTC, the host starts only if its URL names one."""
        options = f"&options=-ctimezone%3D{time_zone}" if time_zone else ""
        host = SuiteHost(self.sprag, self.directory, STORE_URL=f"{url}?sslmode=disable{options}")
        with host.stack:
            host.start()
            yield host

    @contextmanager
    def serve_embedded(self) -> Iterator[SuiteHost]:
        """The embedded engine gets only the jobs' tables, because the suites' schemas need PostgreSQL."""
        directory = self.directory.parent / "embedded"
        (directory / "migrations").mkdir(parents=True)
        shutil.copy(JOB_TABLES, directory / "migrations/001_jobs.sql")
        (directory / "handlers").symlink_to(self.directory / "handlers")
        config = (self.directory / "sprag.toml").read_text()
        (directory / "sprag.toml").write_text(EMBEDDED_STORE + config.removeprefix(POSTGRES_STORE))
        self.run(self.sprag, "migrate", directory=directory)
        host = SuiteHost(self.sprag, directory)
        with host.stack:
            host.start()
            yield host
