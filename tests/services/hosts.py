"""Real hosts with a service handler."""

import json
import subprocess
import unittest
from contextlib import closing
from http.client import HTTPConnection
from typing import Any
from urllib.parse import quote

import fixture
from events import new_name
from fixture import LIMIT, SPRAG, until
from resources import AT_EXIT, SCRATCH, reserve_port

EMBEDDED = '[embedded]\nlisten = "off"\nadministration = "off"\n'
SERVICE = "[handler.billing]\nservice = true\n"
needs_host = unittest.skipUnless(SPRAG, "no host was given")


class Host(fixture.Host):
    def __init__(self, config: str, host_settings: str = "") -> None:
        self.directory = SCRATCH / new_name()
        self.directory.mkdir()
        self.address = f"127.0.0.1:{reserve_port()}"
        (self.directory / "sprag.toml").write_text(f'[host]\nconsole = "{self.address}"\n{host_settings}\n{config}')

    def start(self) -> None:
        try:
            super().start()
        finally:
            AT_EXIT.callback(self.kill)
        self.token = json.loads((self.directory / ".sprag/host.json").read_text())["token"]

    def stop(self) -> None:
        self.process.terminate()
        assert self.process.wait(LIMIT) == 0, self.read_log()

    def read_log(self) -> str:
        return (self.directory / "log").read_text()[-3000:]

    def create_service_token(self) -> str:
        return self.print("token", "create", new_name(), "--role=service", "--handler=billing").strip()

    def print(self, *arguments: str) -> str:
        """Runs a command, and returns the output that a user sees."""
        result = self.run_command(*arguments)
        assert result.returncode == 0, result.stdout + result.stderr
        return result.stdout

    def print_failure(self, *arguments: str) -> str:
        """Runs a command that must fail, and returns its output and its errors."""
        result = self.run_command(*arguments)
        assert result.returncode != 0, result.stdout + result.stderr
        return result.stdout + result.stderr

    def run_command(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run([SPRAG, *arguments], cwd=self.directory, timeout=LIMIT, capture_output=True, text=True)

    def request(self, path: str, body: object = None) -> tuple[int, Any]:
        headers = {"authorization": f"Bearer {self.token}", "content-type": "application/json"}
        with closing(HTTPConnection(self.address, timeout=LIMIT)) as connection:
            method, content = ("GET", None) if body is None else ("POST", json.dumps(body))
            connection.request(method, f"/api/{path}", content, headers)
            response = connection.getresponse()
            return response.status, json.load(response)

    def read_all(self, listing: str) -> list[dict[str, Any]]:
        """`listing` is a path with a query."""
        items: list[dict[str, Any]] = []
        after = ""
        while True:
            status, page = self.request(f"{listing}&limit=1000{after}")
            assert status == 200, page
            items += page["items"]
            if page["next"] is None:
                return items
            after = f"&after={quote(str(page['next']))}"

    def send(self, entity: str, **message: Any) -> str:
        """Sends one message of a message file, and returns its id."""
        message = {"id": new_name(), "session": new_name()} | message
        status, response = self.request(f"send/{entity}", message)
        assert status == 200, response
        return str(message["id"])

    def await_event(self, event_id: str) -> dict[str, Any]:
        """Waits until the event has a result."""
        until(lambda: self.request(f"events/{event_id}")[1].get("outcome", "pending") != "pending")
        return dict(self.request(f"events/{event_id}")[1])
