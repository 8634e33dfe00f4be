"""Peak RSS with a backlog of 8 MiB messages, one per session, at concurrency 64. --quick sends 64 instead of 200."""

import json
from argparse import Namespace
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from pathlib import Path
from typing import Any

from postgres import start_postgres
from processes import Host, request, run_host
from report import Report

PADDING = "x" * (8 << 20)
CONFIG = """
    queue = [
        { name = "sessions", requires_session = true, max_message_size = "9MiB" },
        { name = "plain", requires_session = false, max_message_size = "9MiB" },
    ]
    endpoint = [
        { name = "sessions", source.queue = "sessions", handlers = ["h"], inbox = false, concurrency = 64 },
        { name = "plain", source.queue = "plain", handlers = ["h"], inbox = false, concurrency = 64 },
    ]
    handler.h = { grant = ["state", "config"], limits.time = "10m" }
"""
EMBEDDED = 'embedded = { listen = "off", administration = "off" }\n'
POSTGRES = 'host.engine = "db"\nstore.db = { kind = "postgres", url = "env:DATABASE" }\n'


class Backlog:
    def __init__(self, host: Host, count: int, report: Report, name: str) -> None:
        self.host, self.count, self.report, self.name = host, count, report, name

    def call(self, path: str, body: object = None) -> Any:
        return json.loads(request(self.host.port, f"/api/{path}", body, self.host.token))

    def send(self, queue: str, body: str) -> None:
        for number in range(self.count):
            message = {"session": f"s{number}", "type": "probe", "body": body}
            self.call("send", {"entity": queue, "messages": [message]})

    def wait_for(self, queue: str, **counts: int) -> None:
        def is_reached() -> bool:
            [endpoint] = (it for it in self.call("endpoints")["items"] if it["endpoint"] == queue)
            return all(endpoint[name] == count for name, count in counts.items())

        self.host.server.wait_until(is_reached, 0.5)

    @contextmanager
    def phase(self, name: str) -> Iterator[None]:
        # Resets the peak to the current RSS.
        Path(f"/proc/{self.host.server.process.pid}/clear_refs").write_text("5")
        yield
        self.report.values(f"{self.name}_{name}_mib", [self.host.server.peak_mib()], 0, "MiB")

    def run(self) -> None:
        for queue in ("sessions", "plain"):
            self.call(f"endpoints/{queue}/pause", {"reason": "filling"})
            self.send(queue, f"ok {PADDING}")
            with self.phase(queue):
                self.call(f"endpoints/{queue}/resume", {})
                self.wait_for(queue, active=0)
        self.send("sessions", "failed")
        self.send("sessions", f"ok {PADDING}")
        self.wait_for("sessions", parked=self.count)
        with self.phase("listing"):
            self.call("parked?limit=1000")
        with self.phase("peek"):
            self.call("peek?entity=sessions&part=parked&limit=32")
        with self.phase("parked"):
            [group] = self.call("groups")["items"]
            self.call(f"groups/{group['key']}/skip", {"reason": "draining"})
            self.wait_for("sessions", active=0, parked=0)


def compare(options: Namespace, report: Report) -> None:
    for engine in ("embedded", "postgres"):
        with start_postgres() if engine == "postgres" else nullcontext("") as url:
            config = CONFIG + (POSTGRES if url else EMBEDDED)
            with run_host(options.sprag, config, "test-probe", DATABASE=url) as host:
                Backlog(host, 64 if options.quick else 200, report, f"large_{engine}").run()
