"""A Sprag host as an application sees it: over HTTP, with an application token."""

import json
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from components import JOB, POSTGRES_ENGINE, configure, run_handler
from load import Route, Service
from postgres import start_postgres_server

SEND_BODY = {"entity": "q", "messages": [{"type": "Work", "id": "$ID", "session": "$KEY", "body": JOB}]}
SEND = Route("/api/send", SEND_BODY, "message_id", is_send=True)
CALL = Route("/api/call/q?type=Work&session=$KEY&id=$ID", JOB, "^%d+$")


def workflow_route(path: str, steps: int) -> Route:
    """Each step adds 1 to the workflow's result."""
    return Route(path, JOB | {"steps": steps}, f"^{steps}$")


def sprag_workflow(steps: int, event_type: str = "Work") -> Route:
    return workflow_route(f"/api/call/q?type={event_type}&session=$ID&id=$ID", steps)


@contextmanager
def start_sprag(
    sprag: Path, language: str, handler: str, engine: str = "embedded", config: str = ""
) -> Iterator[Service]:
    """`engine` is `embedded`, or `postgres` for a new server. `config` replaces the default of `configure`."""
    config = config or configure()
    with ExitStack() as stack:
        database = None
        url = ""
        if engine == "postgres":
            database, url = stack.enter_context(start_postgres_server())
            config = POSTGRES_ENGINE + config
        host = stack.enter_context(run_handler(sprag, config, language, handler, DATABASE=url))
        command = [str(sprag), "token", "create", "bench", "--role", "app", "--entity", "q", "--json"]
        token = json.loads(subprocess.check_output(command, cwd=host.directory))["token"]
        headers = {"content-type": "application/json", "authorization": f"Bearer {token}"}
        yield Service([host.server], host.port, headers, host.completed, database)
