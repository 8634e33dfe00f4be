"""In a unit test, HTTP libraries reach the stub, and nothing reaches the network."""

import os
import select
import socket
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from pathlib import Path
from types import ModuleType
from typing import Any

import handler
import httpx
import pytest
import server
from sprag.testing import Request, Response, RunResult, TestHost

CLIENTS = [
    "urllib.request.urlopen(url)",
    "requests.get(url).raise_for_status()",
    "CLIENT.get(url).raise_for_status()",
    "async def get():\n async with httpx.AsyncClient() as c: (await c.get(url)).raise_for_status()\nasyncio.run(get())",
]


@pytest.fixture
def port() -> Iterator[int]:
    """A listening port that nothing may connect to."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        yield listener.getsockname()[1]
        assert select.select([listener], [], [], 0)[0] == []


def run(code: str, response: Any = None, **variables: object) -> RunResult:
    return TestHost(handler, http=lambda _: response).deliver("Code", json={"code": code, **variables})


@pytest.mark.parametrize("code", CLIENTS)
def test_a_library_ends_a_run_as_sprag_http_does(code: str, port: int) -> None:
    url = f"https://127.0.0.1:{port}/SECRET?key=SECRET"
    assert [(it.method, it.url) for it in run(code, Response(), url=url).requests] == [("GET", url)]
    responses = [Response(), Response(503, {"Retry-After": "7"}), Response(404), None]
    for response in [*responses, ConnectionError(), ConnectionRefusedError(), TimeoutError()]:
        expected = run("from sprag import http; http.get(url).success()", response, url=url)
        actual = run(code, response, url=url)
        assert (actual.result, actual.kind, actual.retry_after) == (
            expected.result,
            expected.kind,
            expected.retry_after,
        )
        assert "SECRET" not in f"{actual.text} {actual.logs}"


def test_only_errors_that_wrap_a_network_error_are_transient(port: int) -> None:
    def result(reaction: str) -> RunResult:
        code = f"try: requests.get(url).raise_for_status()\nexcept OSError as error: {reaction}"
        return run(code, Response(429, {"Retry-After": "7"}), url=f"http://127.0.0.1:{port}")

    assert result("raise RuntimeError('no invoice') from error").retry_after == timedelta(seconds=7)
    assert result("{}['missing']").kind == "exception"
    assert result("import sprag; raise sprag.failed('own', '')").kind == "own"


@pytest.mark.parametrize(
    "origin", ["http://127.0.0.1:443", "https://127.0.0.1:80", "https://[::1]", "http://localhost"]
)
def test_the_scheme_does_not_depend_on_the_port(origin: str) -> None:
    for code in CLIENTS:
        assert run(code, Response(), url=f"{origin}/a").requests[0].url == f"{origin}/a"


@pytest.mark.parametrize(
    ("code", "text"),
    [
        ("requests.get(f'https://{to}', proxies={'https': f'http://{to}'})", "HTTPS_PROXY"),
        ("httpx.get(f'http://{to}', proxy=f'http://{to}')", "HTTPS_PROXY"),
        ("requests.get(f'https://{to}', verify='root.pem')", "ca_files"),
        ("requests.get(f'https://{to}', cert='root.pem')", "client certificates"),
        ("requests.get(f'http://{to}', headers={'Host': 'localhost'})", "Host header"),
        ("requests.get(f'http://{to}', headers={'Upgrade': 'websocket'})", "WebSocket"),
        ("import smtplib; smtplib.SMTP(*address)", "HTTP API for mail"),
        ("socket.create_connection(address).sendall(b'*1\\r\\n$4\\r\\nPING\\r\\n')", "sprag.state"),
        ("socket.create_connection(address).sendall(bytes([0, 0, 0, 8]))", "sprag.sql"),
        ("socket.create_connection(address).close()", "without sending a request"),
        ("socket.socket(type=socket.SOCK_DGRAM).sendto(b'', address)", "UDP"),
        ("socket.getaddrinfo('localhost', 80)", "socket.getaddrinfo"),
        ("import _socket; _socket.socket().connect(address)", "sprag.sql"),
        ("import contextvars; contextvars.Context().run(socket.create_connection, address)", "without sending"),
        ("import threading; threading.Thread(target=print).start()", "Thread.start is not available"),
        ("import _thread; _thread.start_new_thread(print, ())", "Thread.start is not available"),
        ("import subprocess; subprocess.run('true')", "subprocess is not available"),
        ("asyncio.run(asyncio.create_subprocess_exec('true'))", "subprocess is not available"),
        ("import os; os.system('true')", "subprocess is not available"),
    ],
)
def test_what_a_component_cannot_do_fails(code: str, text: str, port: int) -> None:
    result = run(f"address = ('127.0.0.1', port)\n{code}", Response(), port=port, to=f"127.0.0.1:{port}")
    assert (result.result, result.requests) == ("failed", []) and text in result.text, result.text


def test_a_thread_pool_that_the_test_has_used_reaches_the_stub(port: int, monkeypatch: pytest.MonkeyPatch) -> None:
    with ThreadPoolExecutor() as pool:
        pool.submit(print).result()
        monkeypatch.setattr(handler, "POOL", pool, raising=False)
        for code in ("POOL.submit(requests.get, url).result()", "asyncio.run(asyncio.to_thread(requests.get, url))"):
            result = run(code, Response(), url=f"http://127.0.0.1:{port}")
            assert (result.result, len(result.requests)) == ("done", 1), result.text


def test_the_test_and_its_stub_keep_their_sockets_and_environment(monkeypatch: pytest.MonkeyPatch) -> None:
    url = f"{server.start()}/chunked"
    monkeypatch.setenv("no_proxy", "127.0.0.1")

    def forward(request: Request) -> Response:
        return Response(headers={"Set-Cookie": ["a=1", f"b={os.environ['no_proxy']}"]}, body=httpx.get(url).text * 2)

    code = """
import os
response = SESSION.get(url)
assert (response.text, dict(response.cookies), os.getenv("no_proxy")) == ("abcabc", {"a": "1", "b": "127.0.0.1"}, None)
"""
    # The session's pool holds a real connection before each run, and a virtual one after it.
    for _ in range(2):
        assert handler.SESSION.get(url).text == "abc"
        result = TestHost(handler, http=forward).deliver("Code", json={"code": code, "url": url})
        assert result.result == "done", result.text


def test_a_package_with_native_sockets_cannot_be_called(monkeypatch: pytest.MonkeyPatch) -> None:
    fake = ModuleType("psycopg2")
    exec("def connect(): return 'connected'", vars(fake))
    monkeypatch.setitem(sys.modules, "psycopg2", fake)
    assert "the package psycopg2 is not supported" in run("import psycopg2; psycopg2.connect()").text
    assert "the package pycurl is not supported" in run("import pycurl").text
    assert fake.connect() == "connected"


def test_the_hosts_roots_stand_in_for_an_sdks_short_bundle(port: int, tmp_path: Path) -> None:
    bundle = tmp_path / "site-packages/sdk/ca.pem"
    bundle.parent.mkdir(parents=True)
    bundle.write_bytes(Path("root.pem").read_bytes())
    result = run("requests.get(url, verify=bundle)", Response(), url=f"https://127.0.0.1:{port}", bundle=str(bundle))
    assert (result.result, len(result.requests)) == ("done", 1), result.text


def test_a_stubs_timeout_is_the_async_clients_timeout(port: int) -> None:
    code = "assert attempt(asyncio.run, get_async(url)) == ['ReadTimeout']"
    assert run(code, TimeoutError(), url=f"https://127.0.0.1:{port}").result == "done"


def test_a_top_level_client_ignores_the_developers_proxy(port: int) -> None:
    script = """
from test_isolation import Response, run
for url in ("http://127.0.0.1:1/a?b", "https://127.0.0.1:1/a?b"):
    result = run("CLIENT.get(url)", Response(), url=url)
    assert [request.url for request in result.requests] == [url], result.text
"""
    variables = {"ALL_PROXY": f"http://user:password@127.0.0.1:{port}", "PYTHONPATH": "sprag/testing/bindings"}
    subprocess.run([sys.executable, "-c", script], env=variables, check=True)


@pytest.mark.parametrize("code", CLIENTS[:3])
def test_a_blocking_request_is_one_host_call(code: str, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("send", "start", "wait", "cancel"):
        monkeypatch.delattr(f"wit_world.imports.http.{name}")
    result = run(code, Response(json={}), url="https://api.invalid/")
    assert (result.result, len(result.requests)) == ("done", 1)
