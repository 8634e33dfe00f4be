"""Runs the handler's HTTP clients against a fake host during the build.

Their first request compiles regular expressions, fills caches and specialises bytecode. Every message starts from the
snapshot, and would otherwise repeat that work.
"""

import logging
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from types import FrameType
from typing import Any

from .. import _unawaited
from . import exchange
from .traffic import Traffic

_ROUNDS = 4
_URLS = ("https://warm-up.invalid/a?b=c", "http://127.0.0.1:1/")
_BODY = b'{"a": [1, "b"]}'
_HEADERS = f"content-type: application/json; charset=utf-8\r\ncontent-length: {len(_BODY)}\r\ndate: x\r\n"
#: Packages that keep nothing of a request. Others, such as a tracer that has patched a client, might.
_STATELESS = {
    *sys.stdlib_module_names,
    *("sprag", "wit_world", "requests", "urllib3", "certifi", "charset_normalizer", "chardet", "idna"),
    *("httpx", "httpcore", "h11", "anyio", "sniffio", "typing_extensions"),
}
_GENERATED_PREFIXES = ("_sprag_", "componentize_py_", "namedtuple_")

_checked: list[Callable[[str], None]] = []


class _UnknownCode(BaseException):
    """Not an `Exception`, which a client could catch."""


def _use_sdk(url: str) -> None:
    exchange.http.get(url).success().json()
    exchange.http.post(url, headers={"a": "b"}, json={"c": 1}).success().json()


def _use_requests(url: str) -> None:
    requests = sys.modules["requests"]
    requests.get(url).json()
    requests.post(url, headers={"a": "b"}, json={"c": 1}, timeout=1).raise_for_status()


def _use_httpx(url: str) -> None:
    httpx = sys.modules["httpx"]
    httpx.get(url).json()
    httpx.post(url, headers={"a": "b"}, json={"c": 1}).raise_for_status()


def _use_async_httpx(url: str) -> None:
    async def send() -> None:
        async with sys.modules["httpx"].AsyncClient(timeout=3600) as client:
            (await client.get(url)).json()
            (await client.post(url, json={"c": 1})).raise_for_status()

    _unawaited.run(send())


@contextmanager
def _fake_host() -> Iterator[None]:
    host = exchange.host
    head = host.Head(200, _HEADERS)
    fakes = {
        "send": lambda _request: host.Response(head, _BODY),
        "start": lambda _id, _request: None,
        "wait": lambda ids, _timeout: [host.Part(id, head, _BODY, True, None) for id in ids],
        "start_and_wait": lambda id, _request, _timeout: host.Part(id, head, _BODY, True, None),
        "cancel": lambda _id: None,
    }
    originals = {name: getattr(host, name) for name in fakes}
    disabled = logging.root.manager.disable
    vars(host).update(fakes)
    logging.disable()
    try:
        with Traffic():
            yield
    finally:
        logging.disable(disabled)
        vars(host).update(originals)


def _refuse_unknown_code(frame: FrameType, event: str, _argument: Any) -> None:
    package = frame.f_globals.get("__name__", "").partition(".")[0]
    if event == "call" and package not in _STATELESS and not package.startswith(_GENERATED_PREFIXES):
        raise _UnknownCode


def check_clients() -> None:
    """Finds the clients that can be warmed up. It uses a profiler, so it must precede the freezing of the bytecode."""
    uses = [("sprag", _use_sdk), ("requests", _use_requests), ("httpx", _use_httpx), ("httpx", _use_async_httpx)]
    for package, use in uses:
        if not exchange.HAS_HTTP or package not in sys.modules:
            continue
        try:
            with _fake_host():
                sys.setprofile(_refuse_unknown_code)
                for url in _URLS:
                    use(url)
        except (_UnknownCode, Exception):
            # The client stays cold. If it is broken, the first message that uses it reports the same error.
            continue
        finally:
            sys.setprofile(None)
        _checked.append(use)


def warm_up_clients() -> None:
    for use in _checked:
        for url in _URLS * _ROUNDS:
            with _fake_host():
                use(url)
