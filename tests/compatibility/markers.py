"""Leaves markers of `once` in the SQLite database of a service that uses the release's Python client.

The event `paid` completes. The event `unconfirmed` fails, because an error page replaces the response of its committed
job. The host uses the real clock, because the service checks the time of each request.

markers.json has the rows of both tables, and the request and the response of `paid`.
"""

import base64
import io
import json
import secrets
import sqlite3
from collections.abc import Iterable, Iterator
from contextlib import closing, contextmanager
from datetime import timedelta
from pathlib import Path
from threading import Thread
from typing import Any
from wsgiref.simple_server import make_server

from release import configured, run, started_host
from sprag_client.service import Delivery, Service, create_tables
from sprag_client.service.dbapi import Sqlite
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


@contextmanager
def running_service(secret: str, exchanges: list[dict[str, Any]]) -> Iterator[str]:
    """Yields the service's URL, and appends each answered request and its response to `exchanges`."""
    service = Service(secret)
    service.on("Payment")(pay)

    def application(environ: dict[str, Any], start_response: Any) -> Iterable[bytes]:
        request = environ["wsgi.input"].read(int(environ["CONTENT_LENGTH"]))
        heads: list[tuple[Any, ...]] = []
        response = b"".join(service.wsgi(environ | {"wsgi.input": io.BytesIO(request)}, lambda *it: heads.append(it)))
        if json.loads(request)["id"] == "unconfirmed":
            start_response("500 Internal Server Error", [])
            return [b"the response was lost"]
        start_response(*heads[0])
        exchanges.append({"request": json.loads(request), "response": json.loads(response)})
        return [response]

    with make_server("127.0.0.1", 0, application) as server:
        Thread(target=server.serve_forever).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}/sprag"
        finally:
            server.shutdown()


def read_rows(table: str) -> list[dict[str, Any]]:
    with closing(sqlite3.connect(DATABASE)) as connection:
        connection.row_factory = sqlite3.Row
        return [dict(row) for row in connection.execute(f"SELECT * FROM {table}")]


def leave_markers(sprag: Path) -> None:
    Path("handlers").mkdir()
    with closing(sqlite3.connect(DATABASE)) as connection:
        create_tables(Sqlite(connection))
    secret = "whsec_" + base64.b64encode(secrets.token_bytes(32)).decode()
    exchanges: list[dict[str, Any]] = []
    with (
        running_service(secret, exchanges) as url,
        configured("SERVICE", url),
        started_host(sprag, {"BILLING_SECRET": secret}) as host,
    ):
        host.exchange("/api/call/billing?type=Payment&session=paid&id=paid", {})
        wait_for_outcome(host, "paid", "completed")
        run(sprag, "send", "billing", "--type", "Payment", "--session", "unconfirmed", "--id", "unconfirmed")
        wait_for_outcome(host, "unconfirmed", "failed")
    (paid,) = exchanges
    recorded = paid | {table: read_rows(table) for table in ("sprag_markers", "sprag_fences")}
    Path("markers.json").write_text(json.dumps(recorded, indent=1) + "\n")
