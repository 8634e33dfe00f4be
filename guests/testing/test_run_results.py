"""Refusals, unawaited work and wrapped errors in the test host. `run` copies this into a new project."""

import asyncio
import smtplib
import socket
import subprocess
import threading
import time
import urllib.request
from collections.abc import Callable, Coroutine
from contextlib import suppress
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest
import sprag
from sprag import http
from sprag.testing import Limits, Response, RunResult, TestHost
from sprag.workflow import workflow

STEP: list[Callable[[], object]] = []
# Created outside a run, as a metrics client's socket is.
METRICS = socket.socket(type=socket.SOCK_DGRAM)
METRICS.bind(("127.0.0.1", 0))


@workflow("RunStep")
async def run_step(w: Any, _message: sprag.Message) -> object:
    return await w.step("step", lambda _key: STEP[0](), max_attempts=2)


def deliver(function: Callable[[], Any], **options: Any) -> RunResult:
    sprag.on("Run")(lambda _message: function())
    return TestHost(sprag, **options).deliver("Run")


def try_step(function: Callable[[], Any], **options: Any) -> tuple[RunResult, Any]:
    STEP[:] = [function]
    host = TestHost(sprag, **options)
    return host.deliver("RunStep", session_id="s"), host.workflow("RunStep", "s")


def catching(function: Callable[[], object], error: type[Exception] = Exception) -> Callable[[], None]:
    def call() -> None:
        with suppress(error):
            function()

    return call


def get_warnings(result: RunResult) -> str:
    return "\n".join(line.text for line in result.logs if line.level == "warn")


def get_types(result: RunResult) -> list[str]:
    return [message.event_type for message in result.published]


@pytest.mark.parametrize(
    ("effect", "name"),
    [
        (lambda: smtplib.SMTP("mail.invalid", 25), "socket:mail.invalid:25"),
        (lambda: socket.create_connection(("cache.invalid", 6379)).sendall(b"*1\r\n"), "socket:cache.invalid:6379"),
        (lambda: socket.getaddrinfo("cache.invalid", 6379), "socket:cache.invalid:6379"),
        (lambda: socket.socket(type=socket.SOCK_DGRAM).sendto(b"", ("stats.invalid", 1)), "socket:stats.invalid:1"),
        (lambda: METRICS.sendto(b"", METRICS.getsockname()), f"socket:127.0.0.1:{METRICS.getsockname()[1]}"),
        (lambda: subprocess.run(["true"]), "subprocess"),
        (lambda: threading.Thread().start(), "thread"),
    ],
)
def test_a_caught_refusal_fails_the_run_unless_it_is_ignored(effect: Callable[[], object], name: str) -> None:
    result = deliver(catching(effect))
    assert result.kind == "refused"
    assert f'ignore_refusals = ["{name}"]' in result.text
    assert f"test_run_results.py:{effect.__code__.co_firstlineno}" in result.text
    assert deliver(catching(effect), ignore_refusals=[name]).result == "done"
    assert try_step(catching(effect))[1].error.kind == "refused"


def test_a_client_that_catches_os_errors_continues_only_if_the_refusal_is_ignored() -> None:
    send = catching(lambda: smtplib.SMTP("mail.invalid", 25), OSError)
    assert deliver(send, ignore_refusals=["socket:mail.*"]).result == "done"
    assert deliver(send).kind == "refused"


def test_probes_are_no_refusals() -> None:
    def probe() -> None:
        socket.getfqdn()
        with socket.socket(socket.AF_INET6) as sock:
            sock.bind(("::1", 0))
        socket.socket(type=socket.SOCK_DGRAM).close()

    assert deliver(probe).result == "done"


@pytest.mark.parametrize("get", [http.get, lambda url: urllib.request.urlopen(url).read()])
def test_a_missing_grant_and_a_limit_are_refusals(get: Callable[[str], object]) -> None:
    send = catching(lambda: get("https://api.invalid/"))
    assert deliver(send).kind == "http-denied"
    assert deliver(send, ignore_refusals=["http:api.*"]).result == "done"

    def wrap() -> None:
        try:
            get("https://api.invalid/")
        except Exception:
            raise KeyError("own") from None

    for limits in (Limits(http_requests=0), Limits(http_bytes=1)):
        options = {"limits": limits, "http": lambda _: Response(body="ab")}
        assert deliver(send, **options).kind == "http-too-much"
        assert deliver(wrap, **options).kind == "http-too-much"


class ProviderError(Exception):
    def __init__(self, response: Response) -> None:
        self.status_code = response.status
        self.headers = response.headers


def wrapping(function: Callable[[], object]) -> Callable[[], None]:
    def call() -> None:
        try:
            function()
        except Exception as error:
            raise RuntimeError("wrapper") from error

    return call


def raising(error: Exception) -> Callable[[], None]:
    def call() -> None:
        raise error

    return call


@pytest.mark.parametrize(
    ("response", "is_transient"),
    [
        (Response(401), True),
        (Response(403), False),
        (Response(403, {"Retry-After": "7"}), True),
        (Response(400, {"X-Should-Retry": "true"}), True),
        (Response(409), True),
        (Response(422), False),
        (Response(503), True),
    ],
)
def test_every_path_agrees_on_what_is_transient(response: Response, is_transient: bool) -> None:
    clients = [
        lambda: http.get("https://api.invalid/").success(),
        lambda: urllib.request.urlopen("https://api.invalid/"),
        raising(ProviderError(response)),
    ]
    for call in [*clients, *map(wrapping, clients)]:
        result = deliver(call, http=lambda _: response)
        assert (result.result, result.kind) == (("transient", None) if is_transient else ("failed", "http-status"))
        assert try_step(call, http=lambda _: response)[1].phase == ("running" if is_transient else "failed")


def test_a_wrapper_hides_neither_a_transient_failure_nor_its_cause() -> None:
    assert deliver(wrapping(raising(sprag.transient("later", 7000)))).retry_after == timedelta(seconds=7)
    result = deliver(wrapping(raising(OSError("cannot reach postgres://app:secret@db/shop"))))
    assert result.text == "RuntimeError: wrapper; caused by OSError: cannot reach postgres://db"


def starting(work: Callable[[], Coroutine[Any, Any, object]]) -> Callable[[], Coroutine[Any, Any, None]]:
    """A handler that returns without awaiting the work, and keeps its task as asyncio's manual advises."""
    tasks = []

    async def start() -> None:
        tasks.append(asyncio.create_task(work()))

    return start


async def notify() -> None:
    async with asyncio.timeout(3600):
        reader, writer = await asyncio.open_connection("api.invalid", 80)
        writer.write(b"GET / HTTP/1.0\r\n\r\n")
        await reader.read()
        writer.close()
    for _ in range(10):
        await asyncio.sleep(0)
    asyncio.get_running_loop().call_later(0, sprag.publish, "out", "Notified")


def test_the_commit_waits_for_tasks_requests_and_due_timers() -> None:
    options = {"http": lambda _: Response()}
    for result in (deliver(starting(notify), **options), try_step(starting(notify), **options)[0]):
        assert (len(result.requests), get_types(result), get_warnings(result)) == (1, ["Notified"], "")


def test_a_later_timer_that_would_have_an_effect_fails_the_run(tmp_path: Path) -> None:
    async def remind() -> None:
        await asyncio.sleep(1e-9)
        with suppress(Exception):
            sprag.publish("out", "Reminded")

    async def request() -> None:
        await asyncio.sleep(3600)
        await notify()

    async def write() -> None:
        await asyncio.sleep(3600)
        (tmp_path / "report").write_text("late")

    assert f":{remind.__code__.co_firstlineno + 3} in remind" in deliver(starting(remind)).text
    for work in (remind, request, write):
        assert deliver(starting(work)).kind == try_step(starting(work))[1].error.kind == "refused"
        result = deliver(starting(work), ignore_refusals=["timer"])
        assert (result.result, result.published, result.requests, result.logs) == ("done", [], [], [])
    assert list(tmp_path.iterdir()) == []


def test_a_later_timer_without_effects_is_harmless() -> None:
    async def poll() -> None:
        for _ in range(3):
            await asyncio.sleep(60)
            sprag.log.warn("polled")

    async def fail() -> None:
        await asyncio.sleep(60)
        raise KeyError("late")

    for work in (poll, fail):
        result = deliver(starting(work))
        assert (result.result, result.logs) == ("done", [])


@pytest.mark.parametrize("clock", ["time", "monotonic", "perf_counter", "time_ns", "monotonic_ns"])
def test_a_debounce_reaches_its_effect(clock: str) -> None:
    def now() -> float:
        return getattr(time, clock)() / (1e9 if clock.endswith("_ns") else 1)

    async def debounce() -> None:
        due = now() + 3600
        while now() < due:
            await asyncio.sleep(due - now())
        sprag.publish("out", "Debounced")

    original = getattr(time, clock)
    assert deliver(starting(debounce)).kind == "refused"
    assert getattr(time, clock) is original


def test_a_task_that_keeps_polling_gives_a_warning() -> None:
    async def poll() -> None:
        while True:
            await asyncio.sleep(60)

    result = deliver(starting(poll))
    assert result.result == "done"
    assert "kept repeating" in get_warnings(result)
    assert f":{poll.__code__.co_firstlineno + 2} in poll" in get_warnings(result)


def test_a_later_timer_does_not_change_the_result_of_a_step() -> None:
    async def step() -> list[str]:
        result = ["returned"]
        asyncio.get_running_loop().call_later(60, result.append, "late")
        return result

    assert try_step(step)[1].output == ["returned"]


def test_a_task_that_nothing_wakes_gives_a_warning() -> None:
    async def consume() -> None:
        await asyncio.Queue().get()

    assert f":{consume.__code__.co_firstlineno + 1} in consume" in get_warnings(deliver(starting(consume)))


def test_a_timer_that_expired_while_the_handler_was_busy_is_refused() -> None:
    async def block() -> None:
        asyncio.get_running_loop().call_later(0.001, sprag.publish, "out", "Expired")
        time.sleep(0.002)

    assert deliver(block).kind == "refused"


def test_a_cancelled_task_gives_no_warning() -> None:
    async def cancel() -> None:
        task = asyncio.create_task(asyncio.sleep(3600))
        await asyncio.sleep(0)
        task.cancel()

    assert deliver(cancel).logs == []


@pytest.mark.parametrize("yields", [0, 3])
def test_an_unretrieved_exception_fails_the_run(yields: int) -> None:
    async def fail() -> None:
        for _ in range(yields):
            await asyncio.sleep(0)
        raise KeyError("lost")

    assert deliver(starting(fail)).text == "KeyError: 'lost'"
    assert try_step(starting(fail))[1].phase == "running"


def test_the_exception_of_a_kept_gather_fails_the_run() -> None:
    kept = []

    async def fail() -> None:
        raise KeyError("lost")

    async def start() -> None:
        kept.append(asyncio.gather(fail()))

    async def cancel() -> None:
        kept.append(asyncio.gather(asyncio.sleep(3600)))
        kept[-1].cancel()

    assert deliver(start).text == "KeyError: 'lost'"
    assert deliver(cancel).result == "done"


def test_the_commit_waits_for_a_task_that_keeps_yielding() -> None:
    async def spin() -> None:
        for _ in range(2000):
            await asyncio.sleep(0)
        sprag.publish("out", "Ended")

    assert get_types(deliver(starting(spin))) == ["Ended"]


def test_a_hung_future_names_its_place() -> None:
    async def hang() -> None:
        await asyncio.Event().wait()

    text = deliver(hang).text
    assert "nothing can resolve" in text and f"test_run_results.py:{hang.__code__.co_firstlineno + 1} in hang" in text
