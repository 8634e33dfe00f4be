"""Servers for the benchmarks. All of them listen on loopback only."""

import errno
import json
import os
import re
import shutil
import signal
import socket
import subprocess
import tempfile
import time
import urllib.request
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import cache
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
CONFORMANCE_CONFIG = """
queue = [{ name = "q", requires_session = true }]
endpoint = [{ name = "q", source = { queue = "q" }, inbox = {} }]
handler.h = { grant = ["state", "http:127.0.0.1"], config = {} }
"""
# As in tests/scripts/identity.sh.
LOOPBACK_IDENTITY = {"IDENTITY_ENDPOINT": "http://127.0.0.1:0/", "IDENTITY_HEADER": "unused"}
_CLIENT = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def free_port() -> int:
    with socket.socket() as listener:
        listener.bind(("127.0.0.1", 0))
        return int(listener.getsockname()[1])


def request(port: int, path: str, body: object = None, token: str = "") -> str:
    headers = {"content-type": "application/json"} | ({"authorization": f"Bearer {token}"} if token else {})
    data = None if body is None else json.dumps(body).encode()
    with _CLIENT.open(urllib.request.Request(f"http://127.0.0.1:{port}{path}", data, headers), timeout=60) as response:
        return str(response.read().decode())


def run_command(command: Sequence[str | Path], directory: Path) -> str:
    """Returns the standard output of a command that must succeed."""
    result = subprocess.run(command, cwd=directory, capture_output=True, text=True)
    if result.returncode:
        raise SystemExit(f"{command} exited with {result.returncode}:\n{result.stdout[-2000:]}{result.stderr[-4000:]}")
    return result.stdout


def read_stat(pid: int) -> list[str]:
    """The fields of /proc/PID/stat that follow the program's name."""
    return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()


def find_descendants(pid: int) -> list[int]:
    children = defaultdict(list)
    for process in map(int, filter(str.isdigit, os.listdir("/proc"))):
        # A process may end while the list is read.
        with suppress(FileNotFoundError, ProcessLookupError):
            children[int(read_stat(process)[1])].append(process)
    descendants = list(children[pid])
    for process in descendants:
        descendants.extend(children[process])
    return descendants


def own_cpu_seconds(pid: int) -> float:
    """The CPU time of a process and of the children that it has waited for. It is 0 if the process is gone."""
    # The clock that clock_getcpuclockid(3) returns. It counts nanoseconds, whereas /proc counts ticks of 10 ms.
    clock = (~pid << 3) | 2
    try:
        return time.clock_gettime(clock) + sum(map(int, read_stat(pid)[13:15])) / os.sysconf("SC_CLK_TCK")
    except OSError as error:
        if error.errno not in (errno.EINVAL, errno.ENOENT, errno.ESRCH):
            raise
        return 0


def cpu_seconds(pid: int) -> float:
    """The CPU time of a process and its descendants, running or ended."""
    return sum(map(own_cpu_seconds, [pid, *find_descendants(pid)]))


class Server:
    def __init__(self, process: subprocess.Popen[bytes], log: Path) -> None:
        self.process, self.log = process, log

    def peak_mib(self) -> float:
        return int(re.findall(r"VmHWM:\s+(\d+)", Path(f"/proc/{self.process.pid}/status").read_text())[0]) / 1024

    def pss_mib(self) -> float:
        """Unlike RSS, this counts the interpreter that a handler's instances share only once. It has no peak.

        Files count in full, as for a host that is alone. The benchmark's other hosts share the binary's pages.
        """
        text = "".join(Path(f"/proc/{self.process.pid}/{name}").read_text() for name in ("smaps_rollup", "status"))
        sizes = dict(re.findall(r"^(\w+):\s+(\d+) kB", text, re.MULTILINE))
        return sum(int(sizes[name]) for name in ("Pss_Anon", "Pss_Shmem", "RssFile")) / 1024

    def wait_until(self, condition: Callable[[], object], interval: float = 0.05) -> None:
        deadline, problem = time.monotonic() + 600, "the condition was not met"
        while time.monotonic() < deadline and self.process.poll() is None:
            try:
                if condition():
                    return
            except OSError as error:
                problem = str(error)
            time.sleep(interval)
        raise SystemExit(f"{self.process.args!r} exited or timed out: {problem}\n{self.log.read_text()[-4000:]}")


@contextmanager
def serve(
    command: list[object], log: Path, environment: dict[str, str], stop: int = signal.SIGKILL
) -> Iterator[Server]:
    with log.open("w") as output:
        process = subprocess.Popen(list(map(str, command)), env=os.environ | environment, stdout=output, stderr=output)
    try:
        yield Server(process, log)
    finally:
        process.send_signal(stop)
        process.wait()


class Host:
    """A running Sprag host."""

    def __init__(self, server: Server, directory: Path, port: int) -> None:
        self.server, self.directory, self.port = server, directory, port
        details = directory / ".sprag/host.json"
        server.wait_until(details.exists)
        self.token: str = json.loads(details.read_text())["token"]

    def has_handler(self, event_type: str) -> bool:
        return f'"{event_type}"' in request(self.port, "/api/handlers", token=self.token)

    def wait_for_handler(self, event_type: str) -> None:
        self.server.wait_until(lambda: self.has_handler(event_type))

    def processed(self, outcome: str) -> int:
        metrics = request(self.port, "/metrics", token=self.token)
        return sum(map(int, re.findall(rf'^sprag_messages_processed_total.*"{outcome}".* (\d+)$', metrics, re.M)))

    def completed(self) -> int:
        return self.processed("completed")


@contextmanager
def start_host(command: list[object], directory: Path, **environment: str) -> Iterator[Host]:
    port = free_port()
    environment = LOOPBACK_IDENTITY | environment | {"SPRAG_HOST__CONSOLE": f"127.0.0.1:{port}"}
    with serve(command, directory / "host.log", environment) as server:
        yield Host(server, directory, port)


@contextmanager
def run_host(sprag: Path, config: str, handler: str | Path | None, **environment: str) -> Iterator[Host]:
    """A ready host in a temporary directory, with a component or one of the test handlers under the name `h`."""
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        (directory / "handlers").mkdir()
        (directory / "sprag.toml").write_text(config)
        if handler:
            component = handler if isinstance(handler, Path) else ROOT / f"guests/out/{handler}.wasm"
            shutil.copy(component, directory / "handlers/h.wasm")
        with start_host([sprag, "run", "--config", directory / "sprag.toml"], directory, **environment) as host:
            host.server.wait_until(lambda: request(host.port, "/readyz", token=host.token))
            yield host


@cache
def fill_code_cache(sprag: Path, handler: str) -> None:
    with run_host(sprag, CONFORMANCE_CONFIG, handler) as host:
        host.wait_for_handler("Conformance")


@contextmanager
def run_conformance_host(sprag: Path, config: str, language: str, **environment: str) -> Iterator[Host]:
    """An earlier host compiles the handler, so that peak memory does not depend on the state of the code cache."""
    handler = f"conformance-{language}"
    fill_code_cache(sprag, handler)
    with run_host(sprag, config, handler, **environment) as host:
        host.wait_for_handler("Conformance")
        yield host


def install_node() -> Path:
    """Returns Node.js 22.18 or newer, which the baselines' packages need."""
    version = subprocess.check_output(["node", "--version"], text=True)
    if tuple(map(int, re.findall(r"\d+", version))) >= (22, 18):
        return Path("node")
    prefix = ROOT / ".work/node"
    if not (prefix / "bin/node").exists():
        if not shutil.which("micromamba"):
            raise SystemExit("the baselines need Node.js 22.18 or newer: install it, or install micromamba")
        subprocess.run(["micromamba", "create", "-qy", "-p", prefix, "-c", "conda-forge", "nodejs=22"], check=True)
    return prefix / "bin/node"


def install_packages(directory: Path, packages: list[str]) -> None:
    stamp = directory / "packages.installed"
    if stamp.exists() and stamp.read_text().split() == packages:
        return
    directory.mkdir(parents=True, exist_ok=True)
    options = ["--prefix", str(directory), "--ignore-scripts", "--no-audit", "--no-fund", "--loglevel=error"]
    subprocess.run(["npm", "install", *options, *packages], check=True, stdout=subprocess.DEVNULL)
    stamp.write_text("\n".join(packages))
