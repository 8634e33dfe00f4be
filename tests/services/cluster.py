"""The processes of the history check: two hosts on one PostgreSQL engine, nginx, and three workers."""

import threading
from collections.abc import Iterator
from contextlib import contextmanager

from databases import Database
from fixture import until
from hosts import SERVICE, Host
from instances import Instance
from nginx import Nginx
from relay import Relay
from services import BACKGROUND, one_per_language

# One worker of each language, unless SPRAG_SERVICES selects fewer.
WORKERS = (one_per_language() * 3)[:3]
HOST_SETTINGS = 'engine = "db"\nconsole_names = ["127.0.0.1"]'
CONFIG = """
[store.db]
kind = "postgres"
url = "file:engine-url"

[[queue]]
name = "transfers"
requires_session = true
lock_duration = "3s"
max_delivery_count = 2000

[[queue]]
name = "transferred"
requires_session = true

[[endpoint]]
name = "transfers"
source = { queue = "transfers" }
inbox = {}
"""


class Cluster:
    def __init__(self, ledger: Database, instances: dict[int, Instance]) -> None:
        """Each worker's process is entered into `instances`, under its process id."""
        self.ledger, self.engine, self.instances = ledger, Database(), instances
        self.hosts = [Host(SERVICE + CONFIG, HOST_SETTINGS) for _ in range(2)]
        self.database_relays = {host: Relay(self.engine.server.port) for host in self.hosts}
        for host, relay in self.database_relays.items():
            (host.directory / "engine-url").write_text(self.engine.url_through(relay.port))
        self.nginx = Nginx([host.address for host in self.hosts])
        # The current process of each worker. The lock guards its replacement.
        self.workers: list[Instance] = []
        self.replacement = threading.RLock()
        self.is_closed = False
        self.host_choice = threading.Lock()
        self.disturbed_host: Host | None = None

    def start(self) -> None:
        list(BACKGROUND.map(Host.start, self.hosts))
        self.nginx.start()
        self.token = self.hosts[0].create_service_token()
        self.workers = [self.launch(index) for index in range(len(WORKERS))]
        for worker in self.workers:
            worker.await_ready()

    def launch(self, index: int) -> Instance:
        instance = Instance(WORKERS[index], self.ledger, self.nginx.port, self.token)
        instance.launch()
        self.instances[instance.process.pid] = instance
        return instance

    def replace(self, old: Instance) -> None:
        """Starts a new process for a worker, unless that has happened already. The old one is left as it is."""
        with self.replacement:
            if old in self.workers and not self.is_closed:
                index = self.workers.index(old)
                self.workers[index] = self.launch(index)

    def close(self) -> None:
        with self.replacement:
            self.is_closed = True
        for process in [*self.instances.values(), self.nginx, *self.hosts]:
            if hasattr(process, "process"):
                process.kill()

    @contextmanager
    def borrow_host(self) -> Iterator[Host]:
        """Yields a working host, and keeps faults away from it meanwhile."""
        with self.host_choice:
            yield next(host for host in self.hosts if host is not self.disturbed_host)

    @contextmanager
    def disturb_host(self, host: Host) -> Iterator[None]:
        """Only one host is disturbed at a time. It counts as working again when it can read its database."""
        with self.host_choice:
            self.disturbed_host = host
        yield
        until(lambda: host.request("events?limit=1")[0] == 200)
        self.disturbed_host = None
