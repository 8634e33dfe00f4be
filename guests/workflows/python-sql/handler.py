"""The workflow suite's `SqlScript` in Python. `../README.md` specifies it."""

import json
from typing import Any

import sprag
from sprag import Message, WitWorld, context, sql  # noqa: F401 (WitWorld is the export)
from sprag.workflow import Workflow, workflow


@workflow("SqlScript")
async def sql_script(w: Workflow, message: Message) -> Any:
    node = message.json()
    if node.get("outside") == "sql":
        sql.database("embedded").execute("SELECT 1")
        return None
    return await w.step(node["step"], run_actions, node)


def run_actions(_key: str, node: dict[str, Any]) -> Any:
    sql.database("embedded").execute(node["sql"])
    if "publish" in node:
        sprag.publish("out", node["publish"], body=json.dumps(node.get("value")), content_type="application/json")
    if context.attempt() <= node.get("errors", 0):
        raise RuntimeError(f"try {context.attempt()} fails")
    if "fail" in node:
        raise sprag.failed(node["fail"], "the script asked for it")
    return node.get("value")
