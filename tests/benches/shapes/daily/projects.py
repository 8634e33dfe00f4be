"""Projects from `sprag new`, edits of their sources, and the hosts that serve them."""

import json
import tempfile
import time
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path

from components import LANGUAGES, create_project
from pairs import is_idle
from processes import Host, request, start_host

from .costs import Cost, Stopwatch, check

# The name of every project, and so of its handler, endpoint and queue.
NAME = "daily"
GREETED = "world"


class Project:
    def __init__(self, sprag: Path, directory: Path, language: str) -> None:
        self.sprag = sprag
        self.directory = directory
        self.source = directory / LANGUAGES[language][1]
        self.template = self.source.read_text()
        self.revision = ""

    @property
    def event_type(self) -> str:
        return f"Greeting{self.revision}"

    def edit(self) -> None:
        """Saves the template with a new event type and a new key in its reply, so that no cache has this code."""
        self.revision = str(time.time_ns())
        text = self.template.replace("Greeting", self.event_type).replace("greeted", f"greeted{self.revision}")
        self.source.write_text(text)

    @contextmanager
    def start_dev(self, **environment: str) -> Iterator[Host]:
        command = [self.sprag, "dev", "--amqp", "off", "--administration", "off", self.directory]
        with start_host(command, self.directory, **environment) as host:
            try:
                yield host
            finally:
                # Unlike SIGKILL, this lets the host end its compilers.
                host.server.process.terminate()
                host.server.process.wait()

    def start_run(self) -> AbstractContextManager[Host]:
        return start_host([self.sprag, "run", "--config", self.directory / "sprag.toml"], self.directory)

    def wait_until_served(self, host: Host, result: str = GREETED) -> None:
        """Polls the list of handlers, because repeated calls would add much more to the host's CPU time."""

        def is_loaded() -> bool:
            if "not built" in (log := host.server.log.read_text()):
                raise SystemExit(f"the project was not built:\n{log[-4000:]}")
            return host.has_handler(self.event_type)

        host.server.wait_until(is_loaded)
        check("the reply", call(host, self.event_type, {"name": GREETED}), {f"greeted{self.revision}": result})

    def measure_edit(self, host: Host, result: str = GREETED, other_files: dict[str, str] | None = None) -> Cost:
        """The wall time ends with the reply. The CPU time includes any work that the host does after the reply."""
        stopwatch = Stopwatch()
        for file, text in (other_files or {}).items():
            (self.directory / file).write_text(text)
        self.edit()
        self.wait_until_served(host, result)
        wall = stopwatch.read().wall
        wait_until_idle(host)
        return Cost(stopwatch.read().cpu, wall)

    def warm_up(self, host: Host) -> None:
        """Waits for the first build of `sprag dev`, and then for that of an edit."""
        self.wait_until_served(host)
        self.measure_edit(host)


@contextmanager
def new_project(sprag: Path, language: str, imports: str = "state") -> Iterator[Project]:
    with tempfile.TemporaryDirectory() as parent:
        directory = Path(parent, NAME)
        create_project(sprag, directory, language, imports)
        yield Project(sprag, directory, language)


def replace_once(text: str, old: str, new: str) -> str:
    check(f"occurrences of {old!r} in the new project", text.count(old), 1)
    return text.replace(old, new)


def call(host: Host, event_type: str, body: object, queue: str = NAME, session: str = "s") -> object:
    path = f"/api/call/{queue}?type={event_type}&session={session}&timeout=55s"
    reply = request(host.port, path, body, host.token)
    return json.loads(reply) if reply else None


def wait_until_idle(host: Host) -> None:
    host.server.wait_until(lambda: is_idle([host.server]), 0)
