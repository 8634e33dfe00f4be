"""Leaves stored jobs, for tests/tests/compatibility/jobs.rs.

skipped      a finished `skip-group` of one event
erased       a finished `forget` of one session
interrupted  a `resubmit-group` whose host was killed in the second batch, at a paused endpoint
"""

import json
import shutil
import sqlite3
from collections.abc import Iterator
from contextlib import closing, contextmanager
from http.client import HTTPConnection
from pathlib import Path
from urllib.parse import urlsplit

from release import Host, psql, run, running_host, wait_until
from scenario import FUTURE, PAST

# The events in a batch of a repair.
BATCH = 200


def execute_embedded(statements: str) -> None:
    with closing(sqlite3.connect(".sprag/engine.db")) as connection:
        connection.executescript(statements)


@contextmanager
def stalled_action(engine: str, event: str) -> Iterator[None]:
    """The transaction that accepts an action for this event never ends."""
    if engine == "embedded":
        execute_embedded(f"""
            CREATE TRIGGER stall AFTER INSERT ON action WHEN new.event_id = '{event}' BEGIN
                SELECT count(*) FROM (WITH RECURSIVE endless(n) AS (SELECT 1 UNION ALL SELECT n FROM endless)
                SELECT n FROM endless);
            END""")
        yield
        execute_embedded("DROP TRIGGER stall")
    else:
        psql(f"""
            CREATE FUNCTION stall() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM pg_sleep(600); RETURN NULL; END';
            CREATE TRIGGER stall AFTER INSERT ON sprag_action FOR EACH ROW WHEN (new.event_id = '{event}')
                EXECUTE FUNCTION stall()""")
        yield
        # A sleeping backend does not notice that its client has gone.
        psql("""
            SELECT pg_terminate_backend(pid) FROM pg_stat_activity
                WHERE datname = current_database() AND pid <> pg_backend_pid();
            DROP FUNCTION stall CASCADE""")


def fail_orders(sprag: Path, host: Host, names: list[str]) -> str:
    """Sends an order that fails for each name, which is also its session and its label. Returns the group's key."""

    def failures() -> int:
        return sum(group["count"] for group in host.get("/api/groups?outcome=failed")["items"])

    expected = failures() + len(names)
    messages = [{"id": it, "session": it, "type": "Order", "body": {"label": it, "action": "fail"}} for it in names]
    Path("orders.jsonl").write_text("".join(f"{json.dumps(message)}\n" for message in messages))
    run(sprag, "send", "orders", "--file", "orders.jsonl")
    wait_until(f"{expected} failures", lambda: failures() == expected)
    return str(host.get("/api/groups?outcome=failed")["items"][0]["key"])


def finish_job(host: Host, job: str, path: str, body: object) -> object:
    """Returns the stored job, once its actions are applied."""
    response = host.exchange(f"{path}?job={job}", body)
    if response["status"] >= 300:
        raise RuntimeError(f"the job {job} has failed: {response}")
    wait_until(f"the actions of {job}", lambda: not (host.get(f"/api/jobs/{job}")["actions"] or {}).get("open"))
    return host.get(f"/api/jobs/{job}?result=true")


def kill_during_repair(host: Host, group: str) -> None:
    headers = {"Authorization": f"Bearer {host.token}", "Content-Type": "application/json"}
    # No response arrives before the kill.
    with closing(HTTPConnection(urlsplit(host.address).netloc)) as connection:
        connection.request("POST", f"/api/groups/{group}/resubmit?job=interrupted", "{}", headers)
        wait_until("the first batch", lambda: host.exchange("/api/jobs/interrupted")["body"].get("done") == BATCH)
        host.kill()


def leave_jobs(sprag: Path, handlers: Path, engine: str) -> None:
    """Also writes recorded.json, with the responses for the finished jobs."""
    shutil.unpack_archive(handlers)
    Path("handlers/prices.wasm").unlink()
    # A finished job expires after a week.
    with running_host(sprag, FUTURE, outages=["orders"]) as host:
        group = fail_orders(sprag, host, ["skipped"])
        skipped = finish_job(host, "skipped", f"/api/groups/{group}/skip", {"reason": "not needed"})
        fail_orders(sprag, host, ["erased"])
        erased = finish_job(host, "erased", "/api/forget", {"sessions": ["erased"], "reason": "asked", "confirm": True})
        Path("recorded.json").write_text(json.dumps({"skipped": skipped, "erased": erased}, indent=1))
    # The lease of the unfinished job must have expired when the tests run.
    with stalled_action(engine, "last"), running_host(sprag, PAST, outages=["orders"]) as host:
        fail_orders(sprag, host, [f"order-{number}" for number in range(BATCH)])
        # A repair takes its events in their order of arrival, so this one is alone in the second batch.
        group = fail_orders(sprag, host, ["last"])
        run(sprag, "endpoints", "pause", "orders", "--reason", "upgrade")
        kill_during_repair(host, group)
