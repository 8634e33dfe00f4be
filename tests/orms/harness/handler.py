import inspect
import json
import traceback

from sprag import WitWorld, failed, on, reply, sql  # noqa: F401
from sprag.workflow import workflow
from suite import cases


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
        result = cases[request["case"]]()
    except Exception as error:
        # A step would be retried.
        raise failed("exception", traceback.format_exc()[-3000:]) from error
    return finish_async(request, result) if inspect.isawaitable(result) else finish(request, result)


async def reply_async(awaitable):
    reply("Result", json=await awaitable)


@on("handler")
def run_in_handler(message):
    result = run(None, message.json())
    if inspect.isawaitable(result):
        return reply_async(result)
    reply("Result", json=result)
    return None


@workflow("step")
async def run_in_step(w, message):
    return await w.step("case", run, message.json())
