"""One run of the history check: it sends transfers, repairs failures as an operator would, and checks the outcome."""

import os
import time
from collections import Counter
from collections.abc import Callable
from time import monotonic
from typing import Any

from databases import Database
from fixture import LIMIT, until
from hosts import Host
from injector import Injector
from overlaps import check_blame, check_overlaps, find_overlaps
from postgres_server import PostgresServer
from services import BACKGROUND
from transfers import SCHEMA, Transfer, find_violations, plan_transfer

SEED = int(os.environ.get("SPRAG_SEED", "1"))
# More than the workers have slots.
SESSIONS = [f"s{number}" for number in range(60)]
# A method of `Injector` or `History`, and its arguments.
Fault = tuple[Any, ...]


class History:
    def __init__(self, ledger_server: PostgresServer | None = None) -> None:
        """With a server of its own, the ledger can get faults."""
        self.ledger = Database(server=ledger_server)
        # An application's own BEGIN can fail before it calls `once`, and a transfer's script would ignore that error.
        self.may_join = ledger_server is None
        self.ledger.execute_script(SCHEMA)
        self.injector = Injector(self.ledger)
        self.cluster, self.server = self.injector.cluster, self.injector.server
        self.sent: Counter[str] = Counter()
        self.finished_faults: list[Fault] = []
        # When the operator first saw that a transfer had failed as `worker-ended`.
        self.blamed: dict[Transfer, float] = {}
        self.resubmitted: set[Transfer] = set()

    def close(self) -> None:
        self.cluster.close()
        self.injector.is_full.set()

    def send(self, transfers: list[Transfer]) -> None:
        self.server.transfers |= {transfer.id: transfer for transfer in transfers}
        with self.cluster.engine.connect() as connection, connection.transaction():
            connection.cursor().executemany(
                "SELECT sprag_send('transfers', %s::json, type => 'Script', id => %s, session => %s)",
                [(it.encode(self.server.url, self.may_join), it.id, it.session) for it in transfers],
            )

    def feed_sessions(self) -> None:
        """Keeps two transfers of each session ahead of its jobs."""
        begun = {job.transfer.session: job.transfer.number + 1 for job in self.server.jobs}
        transfers = []
        for session in SESSIONS:
            while self.sent[session] < begun.get(session, 0) + 2:
                transfers.append(plan_transfer(SEED, session, self.sent[session]))
                self.sent[session] += 1
        self.send(transfers)

    def send_deadly_job(self, session: str) -> None:
        """A fault: this job ends every process that runs it. The operator skips it once it has failed."""
        transfer = plan_transfer(SEED, session, 0)
        transfer.is_deadly = True
        self.send([transfer])
        self.injector.wait(lambda: transfer in self.blamed)

    def repair(self, host: Host, event: dict[str, Any]) -> None:
        transfer = self.server.transfers[event["event_id"]]
        if event["error"]["kind"] == "worker-ended":
            self.blamed.setdefault(transfer, monotonic())
        else:
            assert event["error"]["kind"] == "exception" and transfer in self.injector.failed_on_purpose, event
        if transfer.is_to_be_skipped or transfer.is_deadly:
            action, body = "skip", {"reason": "planned"}
        else:
            action, body = "resubmit", {"seen_attempts": event["attempts"]}
            self.resubmitted.add(transfer)
        status, response = host.request(f"events/{transfer.id}/{action}", body)
        # 409 means that the action of an earlier round is still open, or has just been applied.
        assert status in (200, 202, 409), response

    def operate(self, is_finished: Callable[[], bool], read_progress: Callable[[], object]) -> None:
        progress, deadline = None, 0.0
        while not is_finished():
            self.injector.restart_dead_workers()
            if not self.injector.is_draining.is_set():
                self.feed_sessions()
            with self.cluster.borrow_host() as host:
                for event in host.read_all("events?endpoint=transfers&outcome=failed"):
                    self.repair(host, event)
            if progress != (current := read_progress()):
                # A deadly job needs three leases, and may wait for other faults in between.
                progress, deadline = current, monotonic() + 4 * LIMIT
            assert monotonic() < deadline, self.describe_hang()
            time.sleep(0.3)

    def describe_hang(self) -> str:
        running = [f"{job.transfer.id} on {job.instance}" for job in self.server.list_running()]
        lines = [f"no progress after {self.finished_faults}", f"running: {running}"]
        if self.injector.is_draining.is_set():
            lines.append(f"unresolved: {self.list_unresolved()[:20]}")
        lines += [f"{worker}: {worker.lines[-5:]}" for worker in self.cluster.workers]
        return "\n".join([*lines, *(host.read_log() for host in self.cluster.hosts)])

    def list_unresolved(self) -> list[str]:
        events = self.cluster.hosts[0].read_all("events?endpoint=transfers&outcome=completed,skipped")
        return sorted(self.server.transfers.keys() - {event["event_id"] for event in events})

    def inject(self, faults: list[Fault]) -> None:
        self.injector.wait(self.injector.is_full.is_set)
        for method, *arguments in faults:
            method(*arguments)
            self.finished_faults.append((method.__name__, *arguments))
            # The next fault should find the jobs running again.
            self.injector.last_for(2)

    def run(self, lanes: list[list[Fault]]) -> list[str]:
        """Injects the lanes concurrently, and each lane's faults in order. Returns the violations."""
        try:
            tasks = [BACKGROUND.submit(self.inject, lane) for lane in lanes]
            tasks.append(BACKGROUND.submit(self.injector.fill_workers))
            # `result` raises the error of a fault.
            self.operate(
                lambda: len([it.result() for it in tasks if it.done()]) == len(tasks), self.finished_faults.copy
            )
            self.injector.is_draining.set()
            self.operate(
                lambda: not self.server.list_running() and not self.list_unresolved(), lambda: len(self.server.jobs)
            )
            return self.check()
        finally:
            # Also after Ctrl-C, which skips the cleanups of a test, but waits for the threads of the faults.
            self.close()

    def check(self) -> list[str]:
        host, jobs, transfers = self.cluster.hosts[0], self.server.jobs, list(self.server.transfers.values())
        until(lambda: not host.read_all("outbox?endpoint=transfers"))
        events, published = host.read_all("events?endpoint=transfers"), host.read_all("peek?entity=transferred")
        violations = find_violations(transfers, self.ledger, events, published) + check_overlaps(jobs)
        for transfer, failed_at in self.blamed.items():
            violations += check_blame(transfer, failed_at, self.server.instances.values(), jobs)
        # The end of a worker that has announced its stop is no interruption.
        crashes = Counter(job.transfer.id for job in self.injector.deaths if not job.instance.has_announced_stop)
        return violations + [f"{it} ended {count} processes" for it, count in crashes.items() if count > 3]

    def count(self) -> dict[str, int]:
        return {
            "faults": len(self.finished_faults),
            "transfers": len(self.server.transfers),
            "jobs": len(self.server.jobs),
            "overlaps": len(find_overlaps(self.server.jobs)),
            "repeats": sum(instance.repeats for instance in self.server.instances.values()),
            "transient": sum(instance.transient_results for instance in self.server.instances.values()),
            "deaths": len(self.injector.deaths),
            "healthy blamed": sum(not transfer.is_deadly for transfer in self.blamed),
        }
