"""Temporary Apache Kafka brokers on loopback, from the jars in pom.xml. Sprag's tests and benchmarks use them too."""

import base64
import os
import secrets
import shutil
import socket
import subprocess
import time
from collections.abc import Mapping, Sequence
from functools import cache
from pathlib import Path

POM = Path(__file__).resolve().with_name("pom.xml")
COPY_JARS = "org.apache.maven.plugins:maven-dependency-plugin:3.11.0:copy-dependencies"
# These halve the time that a short-lived JVM takes, and limit its speed.
QUICK_START = ("-Xmx512m", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC")
START_SECONDS = 180
_used_ports: set[int] = set()


@cache
def install_jars() -> Path:
    """Returns the directory of the jars, which take 130 MB."""
    for program in ("java", "mvn"):
        if not shutil.which(program):
            raise SystemExit(f"{program} is missing: install the packages default-jdk-headless and maven")
    cache_home = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache")
    directory = Path(os.environ.get("KAFKA_JARS") or cache_home / "sprag/kafka").resolve()
    stamp = directory / "installed"
    if not stamp.exists() or stamp.read_bytes() != POM.read_bytes():
        print(f"Downloading Apache Kafka into {directory}", flush=True)
        for jar in directory.glob("*.jar"):
            jar.unlink()
        subprocess.run(["mvn", "-q", "-B", "-f", POM, COPY_JARS, f"-DoutputDirectory={directory}"], check=True)
        shutil.copy(POM, stamp)
    return directory


def java(*arguments: object, options: Sequence[str] = QUICK_START, classes: Path | None = None) -> list[str]:
    """The command that runs a class with Kafka's jars."""
    path = os.pathsep.join(str(entry) for entry in (classes, install_jars() / "*") if entry)
    return ["java", *options, "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn", "-cp", path, *map(str, arguments)]


def free_port() -> int:
    """Below the range that outgoing connections use, so that a broker finds its port free when it restarts."""
    while True:
        port = 12_000 + secrets.randbelow(8_000)
        with socket.socket() as probe:
            if port not in _used_ports and probe.connect_ex(("127.0.0.1", port)) != 0:
                _used_ports.add(port)
                return port


class Broker:
    """A node that is both a broker and a controller."""

    def __init__(self, directory: Path, node: int, options: Sequence[str]) -> None:
        self.directory = directory / f"kafka-{node}"
        self.node = node
        self.options = options
        self.port = free_port()
        self.controller_port = free_port()
        self.address = f"127.0.0.1:{self.port}"
        self.config = self.directory / "server.properties"
        self.log = self.directory / "log"
        self.process: subprocess.Popen[bytes] | None = None

    def configure(
        self, nodes: Sequence["Broker"], settings: Mapping[str, object], listeners: Mapping[str, int]
    ) -> None:
        advertised = [f"{name}://127.0.0.1:{port}" for name, port in {"PLAINTEXT": self.port, **listeners}.items()]
        all_listeners = ",".join([*advertised, f"CONTROLLER://127.0.0.1:{self.controller_port}"])
        replicas = min(len(nodes), 3)
        defaults = {
            "process.roles": "broker,controller",
            "node.id": self.node,
            "listeners": all_listeners,
            "advertised.listeners": all_listeners,
            "controller.listener.names": "CONTROLLER",
            "listener.security.protocol.map": "CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,SSL:SSL,SASL_SSL:SASL_SSL",
            "controller.quorum.voters": ",".join(f"{it.node}@127.0.0.1:{it.controller_port}" for it in nodes),
            "log.dirs": self.directory / "data",
            "auto.create.topics.enable": "false",
            "group.initial.rebalance.delay.ms": 0,
            "default.replication.factor": replicas,
            "min.insync.replicas": replicas // 2 + 1,
            "offsets.topic.replication.factor": replicas,
            "offsets.topic.num.partitions": 1,
            "transaction.state.log.replication.factor": replicas,
            "transaction.state.log.min.isr": replicas // 2 + 1,
            "transaction.state.log.num.partitions": 1,
            "log.cleaner.dedupe.buffer.size": 8 << 20,
        }
        self.directory.mkdir(parents=True)
        self.config.write_text("".join(f"{key}={value}\n" for key, value in {**defaults, **settings}.items()))

    def format(self, cluster_id: str) -> None:
        command = java("kafka.tools.StorageTool", "format", f"--cluster-id={cluster_id}", "--config", self.config)
        subprocess.run(command, check=True, stdout=subprocess.DEVNULL)

    def start(self) -> None:
        started = "-Dorg.slf4j.simpleLogger.log.kafka.server.KafkaRaftServer=info"
        command = java("kafka.Kafka", self.config, options=[*self.options, started])
        with self.log.open("w") as log:
            # setpriv stops the broker even if this script is killed.
            self.process = subprocess.Popen(["setpriv", "--pdeathsig", "KILL", *command], stdout=log, stderr=log)

    def wait_until_started(self) -> None:
        deadline = time.monotonic() + START_SECONDS
        while "Kafka Server started" not in self.log.read_text():
            if self.process is None or self.process.poll() is not None or time.monotonic() > deadline:
                raise SystemExit(f"{self.log.read_text()[-4000:]}\nKafka did not start")
            time.sleep(0.1)

    def kill(self) -> None:
        if self.process:
            self.process.kill()
            self.process.wait()


class Cluster:
    """Runs while it is entered. `listeners` has the names and ports of a single broker's further listeners."""

    def __init__(
        self,
        directory: Path,
        size: int = 1,
        settings: Mapping[str, object] | None = None,
        listeners: Mapping[str, int] | None = None,
        options: Sequence[str] = QUICK_START,
    ) -> None:
        self.brokers = [Broker(directory, node, options) for node in range(1, size + 1)]
        self.address = ",".join(broker.address for broker in self.brokers)
        self.id = base64.urlsafe_b64encode(secrets.token_bytes(16)).decode().rstrip("=")
        for broker in self.brokers:
            broker.configure(self.brokers, settings or {}, listeners or {})
            broker.format(self.id)

    def __enter__(self) -> "Cluster":
        for broker in self.brokers:
            broker.start()
        for broker in self.brokers:
            broker.wait_until_started()
        return self

    def __exit__(self, *_: object) -> None:
        for broker in self.brokers:
            broker.kill()
