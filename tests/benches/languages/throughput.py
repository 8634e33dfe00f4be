"""Durable, deduplicated HTTP sends to a handler that reads and writes one state key, on Sprag and on Restate."""

import json
import os
import re
import shutil
import subprocess
import time
from collections.abc import Callable
from pathlib import Path

from processes import Server, free_port, request, serve, start_host

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[2]
TOOLS = ROOT / ".work/restate"
PACKAGES = ["@restatedev/restate-server@1.8.1", "@restatedev/restate-sdk@1.17.2"]
WARM_UP_SECONDS, SECONDS = 2, 4

# load.lua replaces $KEY and $ID in each request.
BODY = {
    "steps": [{"op": "state-get", "key": "$KEY"}, {"op": "state-set", "key": "$KEY", "value": "v"}],
    "pad": "x" * 900,
}
CONFIG = """
queue = [{ name = "q", requires_session = true }]
endpoint = [{ name = "q", source = { queue = "q" }, inbox = {} }]
handler.h = { grant = ["state", "http:127.0.0.1"], config = {} }
"""


def rates(server: Server, port: int, template: list[str], completed: Callable[[], int], rounds: int) -> list[float]:
    """Accepted messages per second, over the time until as many have run. `template` is described in load.lua."""
    environment = os.environ | {"REQUEST": "\n".join(template)}

    def run(number: int, seconds: int) -> float:
        wrk = ["wrk", "-t1", "-c64", f"-d{seconds}s", "--timeout", "20s", "-s", str(HERE / "load.lua")]
        before, started = completed(), time.monotonic()
        output = subprocess.check_output(
            [*wrk, f"http://127.0.0.1:{port}", "--", str(number)], env=environment, text=True
        )
        if "Non-2xx" in output or "Socket errors" in output:
            raise SystemExit(f"requests failed:\n{output}")
        sent = int(re.findall(r"(\d+) requests in", output)[0])
        server.wait_until(lambda: completed() - before >= sent)
        return sent / (time.monotonic() - started)

    run(0, WARM_UP_SECONDS)
    return [run(number + 1, SECONDS) for number in range(rounds)]


def measure_sprag(sprag: Path, scratch: Path, language: str, rounds: int) -> list[float]:
    directory = scratch / language
    (directory / "handlers").mkdir(parents=True)
    (directory / "sprag.toml").write_text(CONFIG)
    shutil.copy(ROOT / f"guests/out/conformance-{language}.wasm", directory / "handlers/h.wasm")
    body = {"entity": "q", "messages": [{"type": "Conformance", "id": "$ID", "session": "$KEY", "body": BODY}]}
    with start_host([sprag, "run", "--config", directory / "sprag.toml"], directory) as host:
        host.wait_for_handler("Conformance")
        template = ["/api/send", "authorization", f"Bearer {host.token}", json.dumps(body)]
        return rates(host.server, host.port, template, host.completed, rounds)


def install_restate() -> Path:
    """Returns a Node.js that is new enough for Restate's SDK."""
    TOOLS.mkdir(parents=True, exist_ok=True)
    options = ["--prefix", str(TOOLS), "--ignore-scripts", "--no-audit", "--no-fund", "--loglevel=error"]
    subprocess.run(["npm", "install", *options, *PACKAGES], check=True, stdout=subprocess.DEVNULL)
    shutil.copy(HERE / "service.mjs", TOOLS)
    if int(subprocess.check_output(["node", "--version"], text=True)[1:].split(".")[0]) >= 22:
        return Path("node")
    node = TOOLS / "node/bin/node"
    if not node.exists():
        if not shutil.which("micromamba"):
            raise SystemExit("Restate's SDK needs Node.js 22 or newer: install it, or install micromamba")
        subprocess.run(
            ["micromamba", "create", "-qy", "-p", TOOLS / "node", "-c", "conda-forge", "nodejs=22"], check=True
        )
    return node


def measure_restate(scratch: Path, rounds: int) -> list[float]:
    node = install_restate()
    ingress, admin, cluster, service, counter = (free_port() for _ in range(5))
    environment = {
        "RESTATE_DISABLE_TELEMETRY": "true",
        "DO_NOT_TRACK": "1",
        "AWS_EC2_METADATA_DISABLED": "true",
        "RESTATE_LOGGING": "ERROR",
        "RUST_LOG": "error",
        "RESTATE_INGRESS__BIND_ADDRESS": f"127.0.0.1:{ingress}",
        "RESTATE_ADMIN__BIND_ADDRESS": f"127.0.0.1:{admin}",
    }
    binary = next(TOOLS.glob("node_modules/@restatedev/restate-server-*/bin/restate-server"))
    network = f"--listen-mode tcp --bind-ip 127.0.0.1 --advertised-host 127.0.0.1 --bind-port {cluster}".split()
    command = [binary, "--base-dir", scratch / "restate", "--default-num-partitions", 4, *network]
    with (
        serve(command, scratch / "restate.log", environment) as server,
        serve([node, TOOLS / "service.mjs", service, counter], scratch / "service.log", environment) as handler,
    ):
        handler.wait_until(lambda: request(counter, "/"))
        server.wait_until(lambda: request(admin, "/deployments", {"uri": f"http://127.0.0.1:{service}"}))
        # Calls on many keys return only when every partition has a leader.
        server.wait_until(lambda: [request(ingress, f"/bench/k{key}/update", {}) for key in range(64)])
        template = ["/bench/$KEY/update/send", "idempotency-key", "$ID", json.dumps(BODY)]
        return rates(server, ingress, template, lambda: int(request(counter, "/")), rounds)
