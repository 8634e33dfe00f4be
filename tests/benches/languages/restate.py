"""A single-node Restate server with a keyed counter and a workflow, which do the work of those in ../handlers."""

import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from application import workflow_route
from components import JOB
from load import Route, Service
from processes import ROOT, free_port, install_node, install_packages, request, serve

HERE = Path(__file__).resolve().parent
TOOLS = ROOT / ".work/restate"
PACKAGES = ["@restatedev/restate-server@1.8.1", "@restatedev/restate-sdk@1.17.2"]
ENVIRONMENT = {
    "RESTATE_DISABLE_TELEMETRY": "true",
    "DO_NOT_TRACK": "1",
    "AWS_EC2_METADATA_DISABLED": "true",
    "RESTATE_LOGGING": "ERROR",
    "RUST_LOG": "error",
}
SEND = Route("/counter/$KEY/update/send", JOB, "Accepted", is_send=True)
CALL = Route("/counter/$KEY/update", JOB, "^%d+$")


def workflow(steps: int) -> Route:
    return workflow_route("/steps/$ID/run", steps)


def build_service(sdk: str) -> list[object]:
    """Returns the command that starts the service."""
    if sdk == "node":
        shutil.copy(HERE / "provider-steps.mjs", TOOLS)
        return [install_node(), shutil.copy(HERE / "service.mjs", TOOLS)]
    options = ["--release", "--locked", "--quiet", "--target-dir", str(TOOLS / "target")]
    subprocess.run(["cargo", "build", *options], cwd=HERE / "restate-service", check=True)
    return [TOOLS / "target/release/restate-service"]


@contextmanager
def start(sdk: str, with_idempotency_key: bool) -> Iterator[Service]:
    """`sdk` is `rust` or `node`. A workflow is deduplicated by its id, and takes no idempotency key."""
    with start_with_admin(sdk, with_idempotency_key) as (service, _):
        yield service


@contextmanager
def start_with_admin(sdk: str, with_idempotency_key: bool) -> Iterator[tuple[Service, int]]:
    """Also yields the port of the admin API."""
    install_packages(TOOLS, PACKAGES)
    service_command = build_service(sdk)
    ingress, admin, cluster, service, counter = (free_port() for _ in range(5))
    environment = ENVIRONMENT | {
        "RESTATE_INGRESS__BIND_ADDRESS": f"127.0.0.1:{ingress}",
        "RESTATE_ADMIN__BIND_ADDRESS": f"127.0.0.1:{admin}",
    }
    binary = next(TOOLS.glob("node_modules/@restatedev/restate-server-*/bin/restate-server"))
    network = f"--listen-mode tcp --bind-ip 127.0.0.1 --advertised-host 127.0.0.1 --bind-port {cluster}".split()
    command = [binary, "--default-num-partitions", 4, *network]
    with (
        tempfile.TemporaryDirectory() as name,
        serve([*command, "--base-dir", Path(name, "data")], Path(name, "restate.log"), environment) as server,
        serve([*service_command, service, counter], Path(name, "service.log"), environment) as handler,
    ):
        handler.wait_until(lambda: request(counter, "/"))
        server.wait_until(lambda: request(admin, "/deployments", {"uri": f"http://127.0.0.1:{service}"}))
        # Calls on many keys return only when every partition has a leader.
        paths = [f"/counter/k{key}/update" for key in range(64)]
        server.wait_until(lambda: [request(ingress, path, JOB) for path in paths])
        headers = {"content-type": "application/json"} | ({"idempotency-key": "$ID"} if with_idempotency_key else {})
        yield Service([server, handler], ingress, headers, lambda: int(request(counter, "/"))), admin
