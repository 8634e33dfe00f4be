"""Uses of HTTP libraries. `test_component.py` runs them in a component and on CPython, and compares the results."""

import asyncio
import http.client
import socket
import ssl
import urllib.request
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

import httpx
import requests
import urllib3
from sprag import Message, WitWorld, on, publish  # noqa: F401

# Naming the file bundles it.
PRIVATE_CA = "root.pem"
SESSION = requests.Session()
CLIENT = httpx.Client(timeout=None)
TASKS: list[asyncio.Task[None]] = []
CASES: dict[str, Callable[[SimpleNamespace], object]] = {}


def case(function: Callable[[SimpleNamespace], object]) -> None:
    CASES[function.__name__] = function


def attempt(function: Callable[..., object], *arguments: object, **options: object) -> object:
    """The result, or the types of the error and of the reason that it holds."""
    try:
        return function(*arguments, **options)
    except Exception as error:
        reason = getattr(error, "reason", None) or getattr(error.args and error.args[0], "reason", None)
        return [type(it).__name__ for it in (error, reason) if isinstance(it, Exception)]


async def get_async(url: str, timeout: httpx.Timeout | None = None) -> bytes:
    async with httpx.AsyncClient(timeout=timeout, follow_redirects=True) as client:
        return (await client.get(url)).content


def with_each_library(url: str) -> list[object]:
    calls = [
        lambda: urllib.request.urlopen(url).read(),
        lambda: urllib3.request("GET", url, retries=urllib3.Retry(connect=0, read=0, other=0)).data,
        lambda: SESSION.get(url).content,
        lambda: CLIENT.get(url, follow_redirects=True).content,
        lambda: asyncio.run(get_async(url)),
    ]
    return [repr(attempt(call)) for call in calls]


@case
def bodies(to: SimpleNamespace) -> object:
    paths = ("redirect", "chunked", "gzip", "until-close", "status/204", "status/304", "status/404")
    return {path: with_each_library(f"{to.http}/{path}") for path in paths}


@case
def faults(to: SimpleNamespace) -> object:
    urls = {path: f"{to.http}/{path}" for path in ("hang-up", "short", "short-chunked")}
    urls |= {"refused": to.refused, "untrusted": to.untrusted, "not-tls": to.http.replace("http:", "https:")}
    return {name: with_each_library(url) for name, url in urls.items()}


@case
def timeouts(to: SimpleNamespace) -> object:
    # The server never finishes these responses. Connecting has no limit, so a slow machine gives the same errors.
    limit = httpx.Timeout(None, read=0.05)
    return [
        attempt(requests.get, f"{to.http}/silent", timeout=(None, 0.05)),
        *(attempt(CLIENT.get, f"{to.http}/{path}", timeout=limit) for path in ("silent", "stall")),
        *(attempt(asyncio.run, get_async(f"{to.http}/{path}", limit)) for path in ("silent", "stall")),
    ]


@case
def tls(to: SimpleNamespace) -> object:
    return with_each_library(f"{to.https}/chunked"), httpx.get(f"{to.https}/chunked", verify=False, timeout=None).text


@case
def headers(to: SimpleNamespace) -> object:
    with requests.Session() as session:
        response = session.get(f"{to.http}/cookies")
        cookies = session.get(f"{to.http}/echo").json()["cookie"]
    head = CLIENT.head(f"{to.http}/echo")
    repeated = CLIENT.get(f"{to.http}/cookies").headers.get_list("set-cookie")
    return dict(response.headers), response.reason, cookies, repeated, "content-length" in head.headers, head.text


@case
def uploads(to: SimpleNamespace) -> object:
    url = f"{to.http}/echo?a=%20b"
    responses: list[Any] = [
        requests.post(url),
        requests.post(url, json={"größe": 1}, headers={"X-Key": "é"}),
        requests.put(url, data=iter([b"ab", b"c"])),
        requests.get(url, data=iter([b"ab", b"c"])),
        requests.put(url, data=b"x" * 300_000, headers={"Expect": "100-continue"}),
        requests.put(url, data=b"start" + b"x" * 3_500_000),
        CLIENT.patch(url, content=iter([b"ab", b"c"]), headers=[("X-Key", "1"), ("X-Key", "2")]),
    ]
    return [response.json() for response in responses]


@case
def endless_stream(to: SimpleNamespace) -> object:
    async def read_async() -> str:
        async with httpx.AsyncClient(timeout=None) as client, client.stream("GET", f"{to.http}/stall") as response:
            return await anext(response.aiter_text())

    with requests.get(f"{to.http}/stall", stream=True) as response:
        return next(response.iter_content(None)).decode(), asyncio.run(read_async())


@case
def concurrent(to: SimpleNamespace) -> object:
    async def gather() -> list[str]:
        return [body.decode() for body in await asyncio.gather(*(get_async(f"{to.http}/pair") for _ in "ab"))]

    return asyncio.run(gather())


@case
def plain_sockets(to: SimpleNamespace) -> object:
    host, port = to.http.removeprefix("http://").split(":")
    request = b"PUT /echo HTTP/1.1\r\nConnection: close\r\nExpect: 100-continue\r\nContent-Length: 2\r\n\r\n"
    with socket.create_connection((host, int(port))) as sock, sock.makefile("rb") as file:
        sock.sendall(request)
        interim = file.readline() + file.readline()
        sock.sendall(b"ab")
        results = [interim, file.read().partition(b"\r\n\r\n")[2]]

    async def with_streams() -> bytes:
        reader, writer = await asyncio.open_connection(host, port)
        writer.write(b"GET /until-close HTTP/1.0\r\n\r\n")
        response = await reader.read()
        writer.close()
        return response.partition(b"\r\n\r\n")[2]

    return [result.decode() for result in (*results, asyncio.run(with_streams()))]


@case
def unread_response(to: SimpleNamespace) -> object:
    connection = http.client.HTTPConnection(to.http.removeprefix("http://"))
    connection.request("GET", "/notify")
    connection.close()
    return requests.get(f"{to.http}/notified").text


@case
def context_settings(_: SimpleNamespace) -> object:
    context = ssl.create_default_context()
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    return context.verify_mode.name, context.check_hostname, context.protocol.name, context.minimum_version.name


@on("Cases")
def run_cases(message: Message) -> None:
    publish("results", "Results", json={name: run(SimpleNamespace(**message.json())) for name, run in CASES.items()})


@on("Unawaited")
async def start_requests(message: Message) -> None:
    async def notify(url: str) -> None:
        publish("results", "Notified", body=await get_async(url))

    async def give_up(url: str) -> None:
        try:
            await asyncio.wait_for(get_async(url), 0.05)
        except TimeoutError:
            publish("results", "TimedOut", body="timed out")

    url = message.json()["http"]
    TASKS.extend(map(asyncio.create_task, [notify(f"{url}/redirect"), give_up(f"{url}/silent"), asyncio.sleep(3600)]))


@on("Code")
def run_code(message: Message) -> None:
    exec(message.json()["code"], globals() | message.json())
