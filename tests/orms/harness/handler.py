import inspect
import json
import traceback
from functools import partial
from urllib.request import urlopen

import suite
from sprag import WitWorld, failed, on, reply, sql  # noqa: F401
from sprag.workflow import workflow

jobs = getattr(suite, "jobs", {})


def send(url: str, body: dict[str, object]) -> None:
    urlopen(url, json.dumps(body).encode()).close()


def perform(request: dict) -> object:
    if "statements" in request:
        return [sql.database("embedded").tuples(text) for text in request["statements"]][-1]
    if "job" in request:
        return jobs[request["job"]](request["id"], partial(send, request.get("url")))
    return suite.cases[request["case"]]()


def finish(request, result):
    if request.get("then") == "fail":
        raise failed("deliberate", "the case has succeeded")
    if request.get("then") == "wait":
        sql.database("embedded").query("SELECT id FROM harness.gate")
    return json.dumps(result)


async def finish_async(request, awaitable):
    try:
        result = await awaitable
    except Exception as error:
        raise failed("exception", traceback.format_exc()[-3000:]) from error
    return finish(request, result)


def run(_key, request):
    """Not a coroutine, because Django refuses synchronous queries in one."""
    try:
        result = perform(request)
    except Exception as error:
        # A step would be retried.
        raise failed("exception", traceback.format_exc()[-3000:]) from error
    return finish_async(request, result) if inspect.isawaitable(result) else finish(request, result)


async def reply_async(awaitable):
    reply("Result", json=await awaitable)


def run_in_handler(message):
    result = run(None, message.json())
    if inspect.isawaitable(result):
        return reply_async(result)
    reply("Result", json=result)
    return None


async def run_in_step(w, message):
    return await w.step("case", run, message.json())


# Each job has its own event types, because the host learns from the earlier runs of a type.
for prefix in ("", *(f"{name}-" for name in jobs)):
    on(f"{prefix}handler")(run_in_handler)
    workflow(f"{prefix}step")(run_in_step)
