"""The test service of the Python library. ../README.md describes its variables and message types."""

import asyncio
import base64
import os
import re
import signal
import threading
import time
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from datetime import UTC, datetime, timedelta
from typing import Any
from urllib.parse import urlsplit

from drivers import DRIVERS
from sprag_client.service import Database, Delivery, Service, create_tables, dead_letter, discard, failed, transient

Step = dict[str, Any]
Execute = Callable[[str], object]

connect = DRIVERS[os.environ["DRIVER"]](os.environ["DATABASE_URL"]) if os.environ.get("DRIVER") else None
opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
opener.addheaders = [("Worker", str(os.getpid()))]


@contextmanager
def open_database() -> Iterator[Database]:
    assert connect
    with connect(False) as (database, _):
        yield database


service = Service(databases=[open_database] if connect else [])


@service.on("Echo", *filter(None, os.environ.get("ECHO_TYPES", "").split(",")))
async def echo(delivery: Delivery) -> None:
    names = "id type endpoint session attempt delivery_count correlation_id content_type properties".split()
    members = {name: getattr(delivery, name) for name in names}
    delivery.reply("Echoed", json=members | {"body_base64": base64.b64encode(delivery.body).decode()})


@service.on("Forward")
def forward(delivery: Delivery) -> None:
    delivery.publish("out", "Forwarded", json=delivery.json())


def script(delivery: Delivery) -> None:
    perform_all(delivery.json()["steps"], delivery, None)


async def script_async(delivery: Delivery) -> None:
    await perform_all_async(delivery.json()["steps"], delivery)


async def perform_all_async(steps: list[Step], delivery: Delivery) -> None:
    for step in steps:
        match step["op"]:
            case "get":
                await get_async(step["url"])
            case "await_cancel":
                await asyncio.Event().wait()
            case "catch":
                with suppress(Exception, asyncio.CancelledError):
                    await perform_all_async(step["steps"], delivery)
            case _:
                perform(step, delivery, None)


async def get_async(url: str) -> None:
    """Uses no executor, whose threads would keep the process alive while a request is stuck."""
    parts = urlsplit(url)
    reader, writer = await asyncio.open_connection(parts.hostname, parts.port)
    with closing(writer):
        target = parts._replace(scheme="", netloc="").geturl() or "/"
        writer.write(f"GET {target} HTTP/1.0\r\nHost: {parts.netloc}\r\nWorker: {os.getpid()}\r\n\r\n".encode())
        if not re.match(rb"HTTP/1\.[01] 2", status := await reader.readline()):
            raise RuntimeError(f"{url} has answered {status!r}")


def perform_all(steps: list[Step], delivery: Delivery, execute: Execute | None) -> None:
    for step in steps:
        perform(step, delivery, execute)


def perform(step: Step, delivery: Delivery, execute: Execute | None) -> None:
    match step["op"]:
        case "publish":
            options = {name: step.get(name) for name in ("id", "session", "reply_to")}
            delivery.publish(step["entity"], step["type"], at=to_time(step.get("at_ms")), **options, **content(step))
        case "reply":
            delivery.reply(step["type"], **content(step))
        case "set_timer":
            delivery.set_timer(step["name"], timedelta(milliseconds=step["delay_ms"]), step["type"], **content(step))
        case "cancel_timer":
            delivery.cancel_timer(step["name"])
        case "handoff":
            delivery.handoff(step["reason"], step.get("external_id"), to_time(step.get("expected_by_ms")))
        case "throw":
            raise to_error(step)
        case "get":
            with opener.open(step["url"]) as response:
                response.read()
        case "await_cancel":
            delivery.sleep(threading.TIMEOUT_MAX)
        case "block":
            while not os.path.exists(step["path"]):
                time.sleep(0.01)
        case "exit":
            os.kill(os.getpid(), signal.SIGKILL)
        case "catch":
            with suppress(Exception, asyncio.CancelledError):
                perform_all(step["steps"], delivery, execute)
        case "once" if connect:
            with connect(step.get("join", False)) as (database, execute_in_job):
                delivery.once(database, lambda: perform_all(step["steps"], delivery, execute_in_job))
        case "sql" if execute:
            execute(step["statement"])
        case other:
            raise ValueError(f"cannot perform {other} here")


def content(step: Step) -> dict[str, Any]:
    options = {name: step[name] for name in ("json", "correlation_id", "content_type", "properties") if name in step}
    return options | {"body": base64.b64decode(step["base64"]) if "base64" in step else step.get("text")}


def to_time(milliseconds: int | None) -> datetime | None:
    return None if milliseconds is None else datetime.fromtimestamp(0, UTC) + timedelta(milliseconds=milliseconds)


def to_error(step: Step) -> Exception:
    text = step["text"]
    retry_after = timedelta(milliseconds=step["retry_after_ms"]) if "retry_after_ms" in step else None
    match step["as"]:
        case "failed":
            return failed(step.get("kind", "failed"), text, retry_after)
        case "transient":
            return transient(text, retry_after)
        case "dead-letter":
            return dead_letter(step.get("kind", "dead-letter"), text)
        case "discard":
            return discard(text)
    return RuntimeError(text)


def say(line: str) -> None:
    """One write, so that no other thread's output divides the line."""
    os.write(1, f"{line}\n".encode())


def report_state() -> None:
    # `run` installs its handler.
    while signal.getsignal(signal.SIGTERM) == signal.SIG_DFL:
        time.sleep(0.001)
    say("ready")
    reported = None
    while True:
        if (health := "healthy" if service.is_healthy() else "unhealthy") != reported:
            say(reported := health)
        time.sleep(0.02)


def read_options() -> dict[str, Any]:
    options: dict[str, Any] = {"concurrency": int(os.environ["CONCURRENCY"])} if "CONCURRENCY" in os.environ else {}
    for variable, option in (("STOP_MS", "stop_grace"), ("UNHEALTHY_MS", "unhealthy_after")):
        if variable in os.environ:
            options[option] = timedelta(milliseconds=int(os.environ[variable]))
    return options


if __name__ == "__main__":
    if connect:
        with open_database() as database:
            create_tables(database)
    service.on("Script")(script_async if os.environ.get("STYLE") == "async" else script)
    threading.Thread(target=report_state, daemon=True).start()
    service.run(handler="billing", **read_options())
    say("stopped")
    if "LINGER" in os.environ:
        threading.Event().wait()
