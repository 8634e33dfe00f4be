"""Runs `handler.py` in a component against real servers. `../run` copies this directory into a new project."""

import json
import os
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import handler
import pytest
import server

CERTIFICATES = Path(os.environ["CERTIFICATES"])
REFERENCE = """
import handler, json, sys, types
to = types.SimpleNamespace(**json.loads(sys.argv[1]))
print(json.dumps({name: run(to) for name, run in handler.CASES.items()}))
"""


@pytest.fixture(scope="module")
def urls() -> Iterator[dict[str, str]]:
    with socket.socket() as not_listening:
        not_listening.bind(("127.0.0.1", 0))
        urls = {
            "http": server.start(),
            "https": server.start(CERTIFICATES / "server.pem", CERTIFICATES / "server-key.pem"),
            "untrusted": server.start(CERTIFICATES / "self-signed-ca.pem", CERTIFICATES / "server-key.pem"),
            "refused": f"http://127.0.0.1:{not_listening.getsockname()[1]}",
        }
        config = Path("sprag.toml").read_text().partition("limits = ")[0]
        grants = ["state", "config", *(f"http:{url.partition('://')[2]}" for url in urls.values())]
        config += 'limits = { time = "1h", http_requests = 200, http_bytes = "1KiB" }\n'
        config += f"grant = {json.dumps(grants)}\nca_files = [{json.dumps(str(CERTIFICATES / 'root.pem'))}]\n"
        Path("sprag.toml").write_text(config)
        subprocess.run([os.environ["SPRAG"], "build"], check=True)
        yield urls


def invoke(event_type: str, body: object) -> Any:
    arguments = [Path.cwd().name, "--type", event_type, "--body", json.dumps(body), "--allow-http", "--json"]
    return json.loads(subprocess.run([os.environ["SPRAG"], "invoke", *arguments], stdout=subprocess.PIPE).stdout)


@pytest.fixture(scope="module")
def results(urls: dict[str, str]) -> tuple[Any, Any]:
    root = str(CERTIFICATES / "root.pem")
    variables = {"SSL_CERT_FILE": root, "REQUESTS_CA_BUNDLE": root, "PYTHONPATH": "sprag/testing/bindings"}
    expected = subprocess.check_output([sys.executable, "-c", REFERENCE, json.dumps(urls)], env=variables)
    run = invoke("Cases", urls)
    assert run["result"]["status"] == "completed", run["logs"]
    return json.loads(run["published"][0]["body"]), json.loads(expected)


@pytest.mark.parametrize("name", handler.CASES)
def test_the_result_equals_cpythons(name: str, results: tuple[Any, Any]) -> None:
    assert results[0][name] == results[1][name]


@pytest.mark.parametrize(
    ("code", "status", "text"),
    [
        ("requests.get(untrusted, verify=False)", "failed", "cannot be turned off; add the server's CA certificate"),
        ("asyncio.run(get_async(untrusted))", "transient", "`ca_files`"),
        ("requests.get(https, verify='root.pem')", "failed", "cannot choose its own CA certificates"),
        ("requests.get(f'{http}/large?SECRET')", "failed", "http-too-much"),
    ],
)
def test_an_uncaught_error_names_its_fix(code: str, status: str, text: str, urls: dict[str, str]) -> None:
    result = invoke("Code", urls | {"code": code})["result"]
    assert result["status"] == status and text in result["detail"] and "SECRET" not in result["detail"], result


def test_the_commit_waits_for_requests_within_their_timeouts(urls: dict[str, str]) -> None:
    run = invoke("Unawaited", urls)
    assert run["result"]["status"] == "completed", run["logs"]
    assert sorted(message["body"] for message in run["published"]) == ["abc", "timed out"]
    assert "the handler returned" not in str(run["logs"])
