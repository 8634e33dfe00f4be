"""Durable, deduplicated HTTP sends to a handler that reads and writes one state key, on Sprag and on Restate."""

import json
import os
import re
import shutil
import subprocess
import time
from collections.abc import Callable
from pathlib import Path

from processes import ROOT, Server, free_port, install_packages, request, run_host, serve
from report import Round

HERE = Path(__file__).resolve().parent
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


def rates(
    servers: list[Server], port: int, template: list[str], completed: Callable[[], int], rounds: int
) -> list[Round]:
    """Accepted messages per second, over the time until as many have run.

    Latency is the time until a send is acknowledged. `template` is described in load.lua.
    """
    environment = os.environ | {"REQUEST": "\n".join(template)}

    def run(number: int, seconds: int) -> Round:
        wrk = ["wrk", "-t1", "-c64", f"-d{seconds}s", "--timeout", "20s", "-s", str(HERE / "load.lua")]
        before, started = completed(), time.monotonic()
        output = subprocess.check_output(
            [*wrk, f"http://127.0.0.1:{port}", "--", str(number)], env=environment, text=True
        )
        if "Non-2xx" in output or "Socket errors" in output:
            raise SystemExit(f"requests failed:\n{output}")
        sent = int(re.findall(r"(\d+) requests in", output)[0])
        servers[0].wait_until(lambda: completed() - before >= sent)
        rate = sent / (time.monotonic() - started)
        p50, p99 = map(float, re.findall(r"percentiles (\S+) (\S+)", output)[0])
        return Round(rate, p50, p99, sum(server.peak_mib() for server in servers))

    run(0, WARM_UP_SECONDS)
    return [run(number + 1, SECONDS) for number in range(rounds)]


def measure_sprag(sprag: Path, language: str, rounds: int) -> list[Round]:
    body = {"entity": "q", "messages": [{"type": "Conformance", "id": "$ID", "session": "$KEY", "body": BODY}]}
    with run_host(sprag, CONFIG, f"conformance-{language}") as host:
        host.wait_for_handler("Conformance")
        template = ["/api/send", "authorization", f"Bearer {host.token}", json.dumps(body)]
        return rates([host.server], host.port, template, host.completed, rounds)


def install_restate() -> Path:
    """Returns a Node.js that is new enough for Restate's SDK."""
    install_packages(TOOLS, PACKAGES)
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


def measure_restate(scratch: Path, rounds: int) -> list[Round]:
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
        return rates([server, handler], ingress, template, lambda: int(request(counter, "/")), rounds)
