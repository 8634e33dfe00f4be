"""Runs the commands of fixture.py with the Python client that the argument names."""

import asyncio
import json
import pickle
import sys
import traceback
from base64 import b64decode, b64encode
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime, timedelta
from functools import cache, partial
from typing import Any

import sprag_client
from sprag_client import AsyncSprag, CallReference, Message, Repeat, Reply

connect = cache(getattr(sprag_client, sys.argv[1]))
threads = ThreadPoolExecutor(64)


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


async def run(command: dict[str, Any]) -> object:
    client = connect(command["url"], command["token"])
    entity, messages = command["entity"], [to_message(fields) for fields in command["messages"]]
    repeats: list[Repeat] = []
    match command["method"]:
        case "inspect":
            return repr(client) + repr(vars(client))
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
    operation = partial(operation, timeout=command["timeout"] / 1000, traceparent=command.get("traceparent"))
    loop = asyncio.get_running_loop()
    result = await (operation() if isinstance(client, AsyncSprag) else loop.run_in_executor(threads, operation))
    if command["method"] == "repeats":
        return [repeat.body_differs for repeat in repeats]
    if not isinstance(result, Reply):
        return result
    if not command.get("raw") or result.type is None:
        return result.json()
    return {"type": result.type, "contentType": result.content_type, "base64": b64encode(result.body).decode()}


async def respond(command: dict[str, Any]) -> None:
    try:
        result = {"value": await run(command)}
    except Exception as error:
        result = {"error": type(error).__name__, "dump": repr(error) + traceback.format_exc()}
        if isinstance(error, sprag_client.SpragError):
            fields = vars(pickle.loads(pickle.dumps(error)))
            result |= {name: fields.get(name) for name in ("code", "kind", "text", "outcome", "status")}
            result |= {"messageIds": fields["message_ids"], "httpStatus": fields["http_status"]}
    print(json.dumps({"tag": command["tag"], **result}), flush=True)


async def main() -> None:
    async with asyncio.TaskGroup() as tasks:
        while line := await asyncio.to_thread(sys.stdin.readline):
            tasks.create_task(respond(json.loads(line)))


asyncio.run(main())
