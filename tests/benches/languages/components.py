"""Builds the handlers in ../handlers as a user would, with `sprag new` and `sprag build`, and starts hosts with them.

Every handler takes the type `Work`. The SDK is the one in the measured binary.
"""

import fcntl
import hashlib
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache
from pathlib import Path

from processes import ROOT, Host, run_command, run_host

SOURCES = Path(__file__).resolve().parent.parent / "handlers"
OUTPUT = ROOT / ".work/bench-handlers"
# The suffix of a language's sources, and the file of a new project that a source replaces.
LANGUAGES = {
    "rust": (".rs", "src/lib.rs"),
    "javascript": (".js", "handler.js"),
    "typescript": (".ts", "handler.ts"),
    "python": (".py", "handler.py"),
}
# The imports of guests/conformance, so that no further interpreter is prepared.
IMPORTS = "state,config,http"
REQUIREMENTS = {"requests_client": "requests==2.34.2", "httpx_client": "httpx==0.29.0"}
JOB = {"amount": 1, "pad": "x" * 1000}
POSTGRES_ENGINE = """
    host.engine = "db"
    store.db = { kind = "postgres", url = "env:DATABASE" }
"""


def configure(endpoint: str = "", url: str = "") -> str:
    """One session queue `q` with an inbox. `endpoint` has further keys, and `url` is what the handler requests."""
    return f"""
        queue = [{{ name = "q", requires_session = true }}]
        [[endpoint]]
        name = "q"
        source.queue = "q"
        inbox = {{}}
        {endpoint}
        [handler.h]
        grant = ["state", "http:{url.split("/")[2] if url else "127.0.0.1"}"]
        config = {{ url = "{url}" }}
    """


def create_job(_session: str, _number: int) -> dict[str, object]:
    return {"type": "Work", "body": JOB}


@cache
def hash_file(path: Path) -> str:
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()


def create_project(sprag: Path, project: Path, language: str, imports: str) -> None:
    run_command([sprag, "new", project.name, "--lang", language, "--with", imports], project.parent)


def compile_source(sprag: Path, language: str, source: Path, component: Path) -> None:
    name = component.stem.replace("_", "-")
    with tempfile.TemporaryDirectory() as directory:
        project = Path(directory, name)
        create_project(sprag, project, language, IMPORTS)
        shutil.copy(source, project / LANGUAGES[language][1])
        if source.stem in REQUIREMENTS:
            (project / "requirements.txt").write_text(REQUIREMENTS[source.stem])
        subprocess.run([sprag, "build"], cwd=project, check=True, stdout=subprocess.DEVNULL)
        shutil.copy(project / f"handlers/{name}.wasm", component)


@cache
def build(sprag: Path, language: str, name: str) -> Path:
    """Returns the component, which is rebuilt when its source or the binary has changed."""
    source = SOURCES / f"{name}{LANGUAGES[language][0]}"
    directory = OUTPUT / hashlib.sha256(bytes(sprag)).hexdigest()[:12]
    directory.mkdir(parents=True, exist_ok=True)
    component = directory / f"{name}-{language}.wasm"
    inputs = " ".join([hash_file(sprag), hash_file(source), REQUIREMENTS.get(name, "")])
    with component.with_suffix(".inputs").open("a+") as stamp:
        fcntl.flock(stamp, fcntl.LOCK_EX)
        stamp.seek(0)
        if stamp.read() != inputs:
            stamp.truncate(0)
            compile_source(sprag, language, source, component)
            stamp.write(inputs)
    # This host fills the code cache, so that compilation does not count as a measured host's memory.
    with run_host(sprag, configure(), component) as host:
        host.wait_for_handler("Work")
    return component


@contextmanager
def run_handler(sprag: Path, config: str, language: str, name: str, **environment: str) -> Iterator[Host]:
    with run_host(sprag, config, build(sprag, language, name), **environment) as host:
        host.wait_for_handler("Work")
        yield host
