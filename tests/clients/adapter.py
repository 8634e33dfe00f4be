"""Runs the commands of fixture.py with the Python client that the argument names."""

import asyncio
import json
import math
import pickle
import socket
import sys
import traceback
from base64 import b64decode, b64encode
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from datetime import datetime, timedelta
from decimal import Decimal
from functools import cache, partial
from typing import Any

import httpx
import sprag_client
from sprag_client import AsyncSprag, CallReference, JsonNumber, Message, Repeat, Reply, Sprag

threads = ThreadPoolExecutor(64)
VALUES: list[tuple[str | None, object]] = [
    ('{"1":[820982911946154508,19.90]}', {1: (820982911946154508, JsonNumber(Decimal("19.90")))}),
    *((None, body) for body in ([math.nan], {1: "a", "1": "b"}, [{1}], Decimal(1), "\ud83d", ["\ud83d"])),
]


@cache
def connect(url: str, token: str, proxy: str | None) -> Sprag | AsyncSprag:
    if sys.argv[1] == "Sprag":
        return Sprag(url, token, http=httpx.Client(proxy=proxy) if proxy else None)
    return AsyncSprag(url, token, http=httpx.AsyncClient(proxy=proxy) if proxy else None)


async def call(client: Sprag | AsyncSprag, entity: str, message: Message) -> Reply:
    if isinstance(client, AsyncSprag):
        return await client.call(entity, message)
    return await asyncio.to_thread(client.call, entity, message)


async def write_value(client: Sprag | AsyncSprag, entity: str, body: object) -> str | None:
    try:
        return (await call(client, entity, Message("Echo", body, session="values"))).text
    except (TypeError, ValueError):
        return None


async def misuse(client: Any, entity: str) -> list[tuple[str, str]]:
    """Returns each mistake's word, with the error that should contain it."""
    message, reference = Message("Count", session="misuse"), CallReference(entity, "misuse")
    mistakes = [
        ("timeout_ms", lambda: type(client)("http://127.0.0.1", "token", timeout_ms=1)),
        ("session_id", lambda: Message("Count", session_id="s")),
        ("`session`", lambda: client.send(entity, message, session="s")),
        ("`on_repeat`", lambda: client.send_batch(entity, [message], on_repeat=print)),
        ("`id`", lambda: client.call(entity, message, id="once")),
        ("`ttl`", lambda: client.call(entity, replace(message, ttl=timedelta(1)))),
        ("`id`", lambda: client.query(entity, replace(message, id="q"))),
        ("`on_repeat`", lambda: client.query(entity, message, on_repeat=print)),
        ("`retryFor`", lambda: client.watch(entity, message, retryFor=1)),
        ("`endpoint`", lambda: client.wait(reference, endpoint="e")),
        ("`type`", lambda: client.cancel_workflow(entity, "misuse", type="Order")),
    ]
    results = []
    for word, mistake in mistakes:
        try:
            result = mistake()
            if asyncio.iscoroutine(result):
                await result
            results.append((word, "accepted"))
        except (TypeError, ValueError) as error:
            results.append((word, str(error)))
    return results


def resolve_localhost_to(addresses: list[str]) -> None:
    resolve = socket.getaddrinfo

    def replacement(host: str | bytes, *arguments: Any, **options: Any) -> list[Any]:
        hosts = addresses if host in ("localhost", b"localhost") else [host]
        return [found for it in hosts for found in resolve(it, *arguments, **options)]

    socket.getaddrinfo = replacement


def to_message(fields: dict[str, Any]) -> Message:
    body = b64decode(fields["base64"]) if "base64" in fields else fields.get("text", fields.get("json"))
    delay = timedelta(milliseconds=fields["delay"]) if "delay" in fields else None
    return Message(
        fields["type"],
        body,
        session=fields.get("session"),
        id=fields.get("id"),
        headers=fields.get("headers"),
        content_type=fields.get("contentType"),
        correlation_id=fields.get("correlationId"),
        at=datetime.fromisoformat(fields["at"]) if "at" in fields else delay,
        ttl=timedelta(milliseconds=fields["ttl"]) if "ttl" in fields else None,
    )


def describe(reply: Reply, raw: bool) -> object:
    if not raw or (reply.type is None and not reply.body):
        return reply.json()
    return {"type": reply.type, "contentType": reply.content_type, "base64": b64encode(reply.body).decode()}


async def watch(client: Sprag | AsyncSprag, command: dict[str, Any], message: Message) -> None:
    loop = asyncio.get_running_loop()
    options = {"retry_for": command["retryFor"] / 1000} if "retryFor" in command else {}
    replies = client.watch(command["entity"], message, timeout=command["timeout"] / 1000, **options)
    is_async = isinstance(client, AsyncSprag)
    for _ in range(command.get("count", sys.maxsize)):
        reply = await (anext(replies) if is_async else loop.run_in_executor(threads, next, replies))
        print(json.dumps({"tag": command["tag"], "item": describe(reply, command.get("raw", False))}), flush=True)


async def run(command: dict[str, Any]) -> object:
    if "addresses" in command:
        resolve_localhost_to(command["addresses"])
    client = connect(command["url"], command["token"], command.get("injectProxy"))
    entity, messages = command["entity"], [to_message(fields) for fields in command["messages"]]
    repeats: list[Repeat] = []
    match command["method"]:
        case "inspect":
            return repr(client) + repr(vars(client))
        case "writeValues":
            return [(expected, await write_value(client, entity, body)) for expected, body in VALUES]
        case "misuse":
            return await misuse(client, entity)
        case "resend":
            reply = await call(client, entity, messages[0])
            return (await call(client, entity, replace(messages[0], body=reply.json()))).text
        case "send":
            operation = partial(client.send, entity, messages[0])
        case "sendBatch":
            operation = partial(client.send_batch, entity, messages)
        case "call":
            operation = partial(client.call, entity, messages[0], endpoint=command.get("endpoint"))
        case "repeats":
            operation = partial(client.call, entity, messages[0], on_repeat=repeats.append)
        case "wait":
            operation = partial(client.wait, CallReference(entity, command["id"], command.get("endpoint")))
        case "query":
            operation = partial(client.query, entity, messages[0])
        case "watch":
            return await watch(client, command, messages[0])
        case "startWorkflow":
            operation = partial(client.start_workflow, entity, messages[0], endpoint=command.get("endpoint"))
        case "signalWorkflow":
            operation = partial(client.signal_workflow, entity, messages[0])
        case "cancelWorkflow":
            operation = partial(client.cancel_workflow, entity, **command["cancellation"])
        case "awaitWorkflow":
            operation = partial(client.await_workflow, CallReference(entity, command["id"], command.get("endpoint")))
    timeout = None if command["timeout"] is None else command["timeout"] / 1000
    operation = partial(operation, timeout=timeout, traceparent=command.get("traceparent"))
    loop = asyncio.get_running_loop()
    result = await (operation() if isinstance(client, AsyncSprag) else loop.run_in_executor(threads, operation))
    if command["method"] == "repeats":
        return [repeat.body_differs for repeat in repeats]
    if isinstance(result, CallReference):
        return {"entity": result.entity, "messageId": result.message_id, "endpoint": result.endpoint}
    return describe(result, command.get("raw", False)) if isinstance(result, Reply) else result


async def respond(command: dict[str, Any]) -> None:
    try:
        result = {"value": await run(command)}
    except (Exception, asyncio.CancelledError) as error:
        result = {"error": type(error).__name__, "dump": repr(error) + traceback.format_exc()}
        if isinstance(error, sprag_client.SpragError):
            fields = vars(pickle.loads(pickle.dumps(error)))
            result |= {name: fields.get(name) for name in ("code", "kind", "text", "outcome", "status")}
            result |= {"messageIds": fields["message_ids"], "httpStatus": fields["http_status"]}
    print(json.dumps({"tag": command["tag"], **result}), flush=True)


async def main() -> None:
    running: dict[int, asyncio.Task[None]] = {}
    async with asyncio.TaskGroup() as tasks:
        while line := await asyncio.to_thread(sys.stdin.readline):
            command = json.loads(line)
            if command["method"] == "cancel":
                running[command["tag"]].cancel()
            else:
                running[command["tag"]] = tasks.create_task(respond(command))


asyncio.run(main())
