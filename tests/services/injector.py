"""The faults of the history check.

A worker's fault first holds a job at a chosen point, so it hits a running job on a machine of any speed. The faults of
the hosts, of nginx and of the ledger hit all running jobs, which pause at random points.
"""

import signal
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import contextmanager
from dataclasses import dataclass, field
from time import monotonic

from cluster import WORKERS, Cluster
from databases import Database
from hosts import Host
from instances import CONCURRENCY, LEASE, Instance
from jobs import Job, JobServer
from transfers import Point, Transfer

# In seconds. Both exceed a session's lock and a worker's wait for `welcome`, and only the second exceeds the lease.
BRIEF, LONG = 7, LEASE + 5


class Closed(Exception):
    """The check has ended during a fault."""


@dataclass
class Trap:
    point: Point
    fails: bool
    job: Future[Job] = field(default_factory=Future)
    is_released: threading.Event = field(default_factory=threading.Event)


@contextmanager
def freeze(send_signal: Callable[[int], None]) -> Iterator[None]:
    send_signal(signal.SIGSTOP)
    try:
        yield
    finally:
        send_signal(signal.SIGCONT)


class Injector:
    def __init__(self, ledger: Database) -> None:
        self.server = JobServer(self.intercept)
        self.cluster = Cluster(ledger, self.server.instances)
        self.is_full, self.is_draining = threading.Event(), threading.Event()
        # At most one for each worker, under its index.
        self.traps: dict[int, Trap] = {}
        # A lease runs down only while another worker is connected.
        self.cut_off = threading.Lock()
        # The jobs that have ended their process.
        self.deaths: list[Job] = []
        self.failed_on_purpose: set[Transfer] = set()
        self.has_disturbed_ledger = False

    def intercept(self, job: Job, point: Point) -> bool:
        transfer = job.transfer
        self.is_full.wait()
        if transfer.is_deadly:
            self.await_turn_to_die(job)
        elif transfer.is_to_be_skipped:
            return point is not Point.BEGIN
        elif trap := self.spring_trap(job, point):
            trap.is_released.wait()
            return not trap.fails
        elif point is transfer.pause_point:
            self.is_draining.wait(transfer.pause)
        return True

    def await_turn_to_die(self, job: Job) -> None:
        """The reservation is never returned, because the process ends."""
        while not job.instance.has_exited.is_set():
            if job.instance.reservation.acquire(timeout=0.1):
                if job.instance.process.returncode is None:
                    self.deaths.append(job)
                return

    def spring_trap(self, job: Job, point: Point) -> Trap | None:
        """Only a transfer's first run is trapped, because it has no marker yet."""
        with self.cluster.replacement:
            index = self.cluster.workers.index(job.instance) if job.instance in self.cluster.workers else -1
            trap = self.traps.get(index)
            if not trap or trap.point is not point or job.instance.has_exited.is_set():
                return None
            runs = [it for instance in self.server.instances.values() for it, _ in instance.runs]
            if runs.count(job.transfer.id) > 1 or not job.instance.reservation.acquire(blocking=False):
                return None
            self.traps.pop(index).job.set_result(job)
            return trap

    @contextmanager
    def hold(self, worker: int, point: Point, fails: bool = False) -> Iterator[tuple[Job, Callable[[], None]]]:
        """Reserves the worker, and holds its next job at the point. Yields it with a function to release it early."""
        trap = Trap(point, fails)
        # A fault of the ledger may be waiting for the same worker.
        self.wait(lambda: self.traps.setdefault(worker, trap) is trap)
        self.wait(trap.job.done)
        try:
            yield trap.job.result(), trap.is_released.set
        finally:
            trap.is_released.set()
            trap.job.result().instance.reservation.release()

    def wait(self, condition: Callable[[], object]) -> None:
        """Has no time limit, because faults wait for each other. The operator detects a hang."""
        while not condition():
            if self.cluster.is_closed:
                raise Closed
            time.sleep(0.05)

    def last_for(self, seconds: float) -> None:
        end = monotonic() + seconds
        self.wait(lambda: monotonic() >= end)

    def fill_workers(self) -> None:
        """Holds the first jobs until every worker runs as many as it can."""
        self.wait(lambda: len(self.server.list_running()) >= CONCURRENCY * len(WORKERS))
        self.is_full.set()

    def restart_dead_workers(self) -> None:
        """Acts as a process supervisor."""
        for worker in list(self.cluster.workers):
            if worker.has_exited.is_set():
                code = worker.process.returncode
                # A test service creates its tables before it is ready, and exits if it cannot.
                is_expected = code in (0, -signal.SIGKILL) or (
                    self.has_disturbed_ledger and "ready" not in worker.lines
                )
                assert is_expected, f"{worker} has exited with {code}:\n{worker.log.read_text()}"
                self.cluster.replace(worker)

    # The faults of a worker

    def kill_worker(self, worker: int, point: Point) -> None:
        with self.hold(worker, point) as (job, _):
            job.instance.kill()

    def kill_worker_after_commit(self, worker: int) -> None:
        """Causes a repeat. A job also reaches its end after a rollback, so this asks the ledger, which must be up."""
        while True:
            with self.hold(worker, Point.END) as (job, _):
                if self.cluster.ledger.query("SELECT 1 FROM applied WHERE transfer = ?", job.transfer.id):
                    job.instance.kill()
                    return

    def freeze_worker(self, worker: int, seconds: float) -> None:
        with self.hold(worker, Point.BEFORE_CREDIT) as (job, _), freeze(job.instance.process.send_signal):
            self.last_for(seconds)

    def restart_worker(self, worker: int, is_deployment: bool) -> None:
        """In a deployment, the new process connects before the old one stops."""
        with self.hold(worker, Point.BEFORE_CREDIT) as (job, release):
            if is_deployment:
                self.cluster.replace(job.instance)
                self.wait(lambda: self.cluster.workers[worker].renewals)
            job.instance.process.terminate()
            self.last_for(1)
            release()
        self.wait(job.instance.has_exited.is_set)
        if not self.has_run_deadly_job(job.instance):
            job.instance.await_clean_exit()

    def has_run_deadly_job(self, instance: Instance) -> bool:
        return any(job.instance is instance and job.transfer.is_deadly for job in self.server.jobs)

    def block_job(self, worker: int, seconds: float) -> None:
        """Blocks the job's thread, which in Node.js is the event loop."""
        with self.hold(worker, Point.BEGIN) as (job, release):
            job.transfer.blocker.engage()
            release()
            self.last_for(seconds)
            job.transfer.blocker.release()

    def fail_job(self, worker: int, point: Point) -> None:
        """The operator resubmits it. At the end, the job has committed already."""
        with self.hold(worker, point, fails=True) as (job, _):
            self.failed_on_purpose.add(job.transfer)

    def cut_off_worker(self, worker: int, point: Point) -> None:
        """Cuts a worker's network while its job's repeat fails and is skipped, and until the successor has run.

        A job that was held before its transaction then meets the fence. Inside it, the job has made its successor wait.
        """
        with self.cut_off, self.hold(worker, point) as (job, release), job.instance.relay.cut():
            transfer = job.transfer
            transfer.is_to_be_skipped = True
            self.failed_on_purpose.add(transfer)
            successor = f"{transfer.session}-{transfer.number + 1}"
            if point is Point.BEGIN:
                self.wait(lambda: self.cluster.ledger.query("SELECT 1 FROM commits WHERE transfer = ?", successor))
            else:
                self.wait(lambda: any(it.transfer.id == successor and it.has_ended for it in self.server.jobs))
            release()
            self.wait(lambda: job.has_ended)

    # The faults of a host

    def kill_host(self, host: Host) -> None:
        with self.cluster.disturb_host(host):
            host.kill()
            assert host.process.returncode == -signal.SIGKILL, host.read_log()
            self.last_for(2)
            host.start()

    def deploy_host(self, host: Host) -> None:
        with self.cluster.disturb_host(host):
            host.stop()
            host.start()

    def freeze_host(self, host: Host, seconds: float) -> None:
        with self.cluster.disturb_host(host), freeze(host.process.send_signal):
            self.last_for(seconds)

    def cut_database(self, host: Host, seconds: float) -> None:
        with self.cluster.disturb_host(host), self.cluster.database_relays[host].cut():
            self.last_for(seconds)

    def stall_database(self, host: Host, seconds: float) -> None:
        with self.cluster.disturb_host(host), self.cluster.database_relays[host].stall():
            self.last_for(seconds)

    # The faults of the application's database

    def terminate_connections(self, share: float) -> None:
        self.has_disturbed_ledger = True
        self.cluster.ledger.query(
            "SELECT pg_terminate_backend(pid) FROM pg_stat_activity"
            " WHERE datname = current_database() AND pid <> pg_backend_pid() AND random() < ?",
            share,
        )

    def terminate_during_job(self, worker: int) -> None:
        """Ends all connections while a job is between its debit and its credit."""
        with self.hold(worker, Point.BEFORE_CREDIT):
            self.terminate_connections(1)

    def terminate_at_random(self, seconds: int) -> None:
        """Ends about a third of the connections per second, whatever they are doing."""
        for _ in range(seconds * 10):
            self.terminate_connections(0.04)
            self.last_for(0.1)

    def restart_ledger(self, mode: signal.Signals, seconds: float) -> None:
        self.has_disturbed_ledger = True
        self.cluster.ledger.server.stop(mode)
        self.last_for(seconds)
        self.cluster.ledger.server.start()

    # The faults of nginx

    def kill_nginx(self, seconds: float) -> None:
        self.cluster.nginx.kill()
        self.last_for(seconds)
        self.cluster.nginx.start()

    def restart_nginx(self) -> None:
        self.cluster.nginx.stop()
        self.cluster.nginx.start()

    def reload_nginx(self) -> None:
        self.cluster.nginx.reload()

    def freeze_nginx(self, seconds: float) -> None:
        with freeze(self.cluster.nginx.send_signal):
            self.last_for(seconds)
