"""Leaves markers of `once` in the SQLite database of a service that uses the release's Python client.

The event `paid` completes. The event `unconfirmed` fails after its job has committed.

markers.json has the rows of both tables, and the event and the result of `paid` as `request` and `response`.
"""

import json
import sqlite3
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from datetime import timedelta
from pathlib import Path
from threading import Thread
from typing import Any

from release import Host, run, started_host
from sprag_client.service import Delivery, Service, create_tables, failed
from sprag_client.service.dbapi import Sqlite
from websockets.exceptions import ConnectionClosed
from websockets.sync.client import connect
from websockets.sync.server import ServerConnection, serve
from workflows import wait_for_outcome

DATABASE = "application.db"


def pay(delivery: Delivery) -> None:
    def job() -> None:
        delivery.reply("Receipt", json={"invoice": 7})
        delivery.publish("out", "Paid", json={"cents": 1990, "payer": "Zoë"}, properties={"tenant": "a"})
        delivery.publish("out", "Scan", body=bytes(range(250, 256)))
        delivery.set_timer("reminder", timedelta(days=3650), "Remind", json={"invoice": 7})

    with closing(sqlite3.connect(DATABASE)) as connection:
        delivery.once(Sqlite(connection), job)
    if delivery.id == "unconfirmed":
        raise failed("unconfirmed", "the handler has failed after its commit")


@contextmanager
def recording_relay(host: Host, frames: list[dict[str, Any]]) -> Iterator[str]:
    """Yields an address for a worker, and appends each frame between it and the host to `frames`."""

    def forward(source: Any, target: Any) -> None:
        with suppress(ConnectionClosed):
            for text in source:
                frames.append(json.loads(text))
                target.send(text)

    def relay(worker: ServerConnection) -> None:
        url = f"{host.address.replace('http', 'ws', 1)}/api/services/billing"
        with connect(url, additional_headers={"Authorization": f"Bearer {host.token}"}, proxy=None) as upstream:
            Thread(target=forward, args=[upstream, worker]).start()
            forward(worker, upstream)

    with serve(relay, "127.0.0.1", 0) as server:
        Thread(target=server.serve_forever).start()
        yield f"http://127.0.0.1:{server.socket.getsockname()[1]}"


def read_rows(table: str) -> list[dict[str, Any]]:
    with closing(sqlite3.connect(DATABASE)) as connection:
        connection.row_factory = sqlite3.Row
        return [dict(row) for row in connection.execute(f"SELECT * FROM {table}")]


def leave_markers(sprag: Path) -> None:
    Path("handlers").mkdir()
    with closing(sqlite3.connect(DATABASE)) as connection:
        create_tables(Sqlite(connection))
    service = Service()
    service.on("Payment")(pay)
    frames: list[dict[str, Any]] = []
    with started_host(sprag, {}) as host, recording_relay(host, frames) as url, service.start("billing", url=url):
        host.exchange("/api/call/billing?type=Payment&session=paid&id=paid", {})
        wait_for_outcome(host, "paid", "completed")
        run(sprag, "send", "billing", "--type", "Payment", "--session", "unconfirmed", "--id", "unconfirmed")
        wait_for_outcome(host, "unconfirmed", "failed")
    request = next(frame["event"] for frame in frames if frame["frame"] == "run")
    response = next(frame["result"] for frame in frames if frame["frame"] == "result")
    paid = {"request": request, "response": response}
    recorded = paid | {table: read_rows(table) for table in ("sprag_markers", "sprag_fences")}
    Path("markers.json").write_text(json.dumps(recorded, indent=1) + "\n")
