"""A real host, a gate that holds its handler, a proxy that injects faults, and a process for each client."""

import atexit
import itertools
import json
import os
import queue
import shutil
import socket
import subprocess
import sys
import threading
import time
import unittest
import uuid
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import dataclass, field
from functools import cache
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any
from urllib.parse import parse_qsl, urlsplit

HERE = Path(__file__).resolve().parent
SPRAG = os.environ["SPRAG_COMMAND"]
REPLIER = Path(os.environ["SPRAG_COMPONENT"])
# Only detects a hang.
LIMIT = 60
ODD = "a b/c+d%2F&é=😀?#"
ODD_ENTITY = "shop/a b+c%2Fé"


def until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + LIMIT
    while not condition():
        assert time.monotonic() < deadline, "the condition did not become true"
        time.sleep(0.01)


def new_session() -> str:
    return str(uuid.uuid4())


class Server(ThreadingHTTPServer):
    request_queue_size = 128

    def __init__(self, serve: Callable[[BaseHTTPRequestHandler], None]) -> None:
        members = dict.fromkeys(("do_GET", "do_POST"), lambda handler: serve(handler))
        members["log_message"] = lambda *_: None
        super().__init__(("127.0.0.1", 0), type("Handler", (BaseHTTPRequestHandler,), members))
        self.address = f"127.0.0.1:{self.server_port}"
        threading.Thread(target=self.serve_forever, args=(None,), daemon=True).start()

    def handle_error(self, *arguments: Any) -> None:
        # Killed hosts and clients that give up close their connections.
        if not isinstance(sys.exception(), ConnectionError):
            super().handle_error(*arguments)


class Gate:
    """Holds the runs of messages that have its `headers`, until it is opened."""

    gates: list["Gate"] = []

    def __init__(self) -> None:
        self.arrivals: queue.Queue[None] = queue.Queue()
        self.opened = threading.Event()
        self.headers = {"gate": f"http://{GATES.address}/{id(self)}"}
        Gate.gates.append(self)

    def await_run(self) -> None:
        self.arrivals.get(timeout=LIMIT)

    def open(self) -> None:
        self.opened.set()

    @staticmethod
    def serve(handler: BaseHTTPRequestHandler) -> None:
        gate = next(gate for gate in Gate.gates if handler.path == f"/{id(gate)}")
        gate.arrivals.put(None)
        gate.opened.wait()
        handler.send_response(204)
        handler.send_header("connection", "close")
        handler.end_headers()


GATES = Server(Gate.serve)


class Host:
    def __init__(self, directory: Path, config: str | None = None, component: Path = REPLIER) -> None:
        self.directory = directory
        # Reserves the port across restarts. The host can bind it too, because this socket never listens.
        self.reservation = socket.socket()
        self.reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        self.reservation.bind(("127.0.0.1", 0))
        self.address = f"127.0.0.1:{self.reservation.getsockname()[1]}"
        (directory / "handlers").mkdir()
        shutil.copy(component, directory / "handlers")
        config = config or (HERE / "sprag.toml").read_text()
        config = config.replace("@CONSOLE@", self.address).replace("@GATE@", GATES.address)
        (directory / "sprag.toml").write_text(config)

    def start(self) -> None:
        started = self.directory / ".sprag/host.json"
        started.unlink(missing_ok=True)
        with open(self.directory / "log", "a") as log:
            self.process = subprocess.Popen([SPRAG, "run"], cwd=self.directory, stdout=log, stderr=log)
        until(lambda: started.exists() or self.process.poll() is not None)
        assert self.process.poll() is None, (self.directory / "log").read_text()

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def command(self, *arguments: str) -> Any:
        command = [SPRAG, *arguments, "--json"]
        result = subprocess.run(command, cwd=self.directory, timeout=LIMIT, capture_output=True, text=True)
        assert result.returncode == 0, result.stderr
        return json.loads(result.stdout)


@dataclass
class Response:
    status: int
    headers: dict[str, str] = field(default_factory=dict)
    body: bytes = b""


@dataclass
class Request:
    method: str
    target: str
    headers: dict[str, str]
    body: bytes
    upstream: str
    client: socket.socket
    at: float = field(default_factory=time.monotonic)

    @property
    def query(self) -> dict[str, str]:
        return dict(parse_qsl(urlsplit(self.target).query))

    def forward(self) -> Response:
        connection = HTTPConnection(self.upstream)
        try:
            connection.request(self.method, self.target, self.body, self.headers | {"host": self.upstream})
            response = connection.getresponse()
            return Response(response.status, {k.lower(): v for k, v in response.getheaders()}, response.read())
        finally:
            connection.close()


# Handles one request. None closes the connection without a response.
Fault = Callable[[Request], Response | None]


def respond(status: int, **headers: str) -> Fault:
    return lambda _: Response(status, {name.replace("_", "-"): it for name, it in headers.items()}, b"<html>")


class Proxy:
    """Serves the host under a path prefix. Its first requests get the faults, in order."""

    PREFIX = "/behind/proxy"

    def __init__(self, host: Host, *faults: Fault) -> None:
        self.upstream = host.address
        self.faults = list(faults)
        self.requests: list[Request] = []
        self.url = f"http://{Server(self.serve).address}{self.PREFIX}/"

    def serve(self, handler: BaseHTTPRequestHandler) -> None:
        assert handler.path.startswith(f"{self.PREFIX}/api/"), handler.path
        headers = {name.lower(): value for name, value in handler.headers.items()}
        body = handler.rfile.read(int(headers.get("content-length", 0)))
        request = Request(
            handler.command, handler.path.removeprefix(self.PREFIX), headers, body, self.upstream, handler.connection
        )
        self.requests.append(request)
        if response := (self.faults.pop(0) if self.faults else Request.forward)(request):
            handler.send_response_only(response.status)
            # This server closes each connection. Without the header, .NET may send its next request on it.
            headers = {"content-length": str(len(response.body))} | response.headers | {"connection": "close"}
            for name, value in headers.items():
                handler.send_header(name, value)
            handler.end_headers()
            handler.wfile.write(response.body)


class ClientError(Exception):
    """An error of a client. `fields` has the TypeScript names."""

    def __init__(self, fields: dict[str, Any]) -> None:
        super().__init__(fields["dump"])
        self.fields = fields


class Client:
    """Drives an adapter, which runs each JSON line of its input concurrently and prints the result with its `tag`.

    Before its result, a watch prints each reply as an `item`. It leaves its loop after `count` of them.
    """

    def __init__(
        self, name: str, command: list[str | Path], url: str, token: str, env: dict[str, str] | None = None
    ) -> None:
        self.name = name
        self.defaults = {"url": url, "token": token, "timeout": LIMIT * 1000}
        self.process = subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, bufsize=1, env=env
        )
        self.tags = itertools.count()
        self.futures: dict[int, Future[Any]] = {}
        self.items: dict[Future[Any], queue.Queue[Any]] = {}
        threading.Thread(target=self.read_results, daemon=True).start()

    def read_results(self) -> None:
        for result in map(json.loads, self.process.stdout):
            future = self.futures[result["tag"]]
            if "item" in result:
                self.items[future].put(result["item"])
            elif "error" in result:
                future.set_exception(ClientError(result))
            else:
                future.set_result(result.get("value"))

    def start(self, method: str, entity: str, *messages: dict[str, Any], **options: Any) -> Future[Any]:
        tag = next(self.tags)
        self.futures[tag] = Future()
        self.items[self.futures[tag]] = queue.Queue()
        self.write(self.defaults | options | {"tag": tag, "method": method, "entity": entity, "messages": messages})
        return self.futures[tag]

    def run(self, method: str, entity: str, *messages: dict[str, Any], **options: Any) -> Any:
        return self.start(method, entity, *messages, **options).result(LIMIT)

    def next_item(self, watch: Future[Any]) -> Any:
        until(lambda: watch.done() or not self.items[watch].empty())
        assert not self.items[watch].empty(), f"the watch has ended: {watch.exception()}"
        return self.items[watch].get()

    def cancel(self, future: Future[Any]) -> None:
        self.write({"method": "cancel", "tag": next(tag for tag, it in self.futures.items() if it is future)})

    def write(self, command: dict[str, Any]) -> None:
        self.process.stdin.write(json.dumps(command) + "\n")

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()


@cache
def shared_clients() -> list[Client]:
    """The test classes share these adapters, which take longer to start than most tests take to run."""
    clients = [Client(name, command, "", "") for name, command in ADAPTERS.items()]
    for client in clients:
        atexit.register(client.kill)
    return clients


class ClientTestCase(unittest.TestCase):
    maxDiff = 2000

    @classmethod
    def start_clients(cls, host: Host, *entities: str) -> None:
        """Starts the host, and directs the clients to it with a token for the entities."""
        cls.clients = shared_clients()
        cls.host = host
        cls.addClassCleanup(host.kill)
        host.start()
        options = [f"--entity={name}" for name in entities]
        cls.token = host.command("token", "create", "shop", "--role=app", *options)["token"]
        for client in cls.clients:
            client.defaults |= {"url": f"http://{host.address}", "token": cls.token}

    def error_of(self, result: Future[Any], name: str | None, **expected: Any) -> dict[str, Any]:
        with self.assertRaises(ClientError) as raised:
            result.result(LIMIT)
        fields = raised.exception.fields
        self.assertNotIn(self.token, json.dumps(fields))
        expected |= {"error": name} if name else {}
        self.assertEqual({key: fields.get(key) for key in expected}, expected, fields["dump"])
        return fields


def each_client(test: Callable[[Any, Client], None]) -> Callable[[Any], None]:
    """Runs a test method concurrently for the `clients` of its class."""

    def run(self: Any) -> None:
        with ThreadPoolExecutor(len(self.clients)) as threads:
            for client, result in [(client, threads.submit(test, self, client)) for client in self.clients]:
                with self.subTest(client.name):
                    result.result()

    return run


ADAPTERS: dict[str, list[str | Path]] = {
    "typescript": ["node", HERE / "adapter.mjs"],
    "python": [sys.executable, HERE / "adapter.py", "Sprag"],
    "python-async": [sys.executable, HERE / "adapter.py", "AsyncSprag"],
    "dotnet": [HERE.parent / "scripts/dotnet", Path(os.environ["SPRAG_TOOLS"], "dotnet/Adapter.dll")],
}
