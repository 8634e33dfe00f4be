"""The workflow suite's handler in Python. `../README.md` specifies it."""

import asyncio
import contextvars
import copy
import json
import os
import random
import secrets
import time
import uuid
from collections.abc import Callable, Coroutine
from datetime import timedelta
from functools import partial
from typing import Any

import sprag
from sprag import Failure, Message, WitWorld, config, context, http, on, state  # noqa: F401 (WitWorld is the export)
from sprag.workflow import Cancelled, Restart, TimedOut, Workflow, workflow, workflow_progress

Node = dict[str, Any]
Job = Callable[[], Coroutine[Any, Any, Any]]


@workflow("Script", receives=["Go", "Stop", "Item"])
@workflow("Other", receives=["Item"])
async def script(w: Workflow, message: Message) -> Any:
    return await Interpreter(w).evaluate(message.json())


@on("Progress")
def report_progress(_: Message) -> None:
    progress = workflow_progress("Script")
    report = None
    if progress:
        report = {
            "phase": progress.phase,
            "status": progress.status,
            "output": progress.output,
            "error": progress.error.kind if progress.error else None,
            "waitingFor": progress.waiting_for,
        }
    reply(report)


@on("Plain")
def plain(message: Message) -> sprag.Success | None:
    match message.json():
        case {"fail": kind}:
            raise sprag.failed(kind, "the script asked for it")
        case {"discard": reason}:
            return sprag.discard(reason)
        case {"deadLetter": reason}:
            raise sprag.dead_letter(reason, "the script asked for it")
        case {"transientUntil": count}:
            if context.delivery_count() < count:
                raise sprag.transient("not yet")
            reply(context.delivery_count())
        case {"ask": queue}:
            sprag.publish("work", "Plain", json={"value": "pong"}, session_id="asked", reply_to=queue)
        case request:
            reply(request.get("value"))
    return None


def reply(value: Any) -> None:
    # `json=None` would send no body instead of `null`.
    sprag.reply("Reply", body=json.dumps(value), content_type="application/json")


class Interpreter:
    def __init__(self, w: Workflow) -> None:
        self.w = w
        self.began = now_millis()
        self.opened: dict[str, tuple[Node, asyncio.Future[Any]]] = {}
        self.locks: dict[str, Lock] = {}
        self.undo: list[Node] = []
        self.outer = self

    async def evaluate(self, node: Node) -> Any:
        w = self.w
        match node:
            case {"step": name}:
                return await w.step(
                    name,
                    partial(self.run_step, node),
                    *node.get("args", []),
                    timeout=to_delay(node.get("timeout")),
                    max_attempts=node.get("maxAttempts"),
                    give_up_after=to_delay(node.get("giveUpAfter")),
                    cancellable=node.get("cancellable", True),
                    undo=self.create_undo(node),
                )
            case {"sleep": _} | {"receive": _} | {"call": _}:
                return to_value(node, await self.open(node))
            case {"scope": body}:
                inner = copy.copy(self)
                inner.outer = self
                timeout = to_delay(node.get("timeout"))
                async with w.scope(timeout=timeout, cancellable=node.get("cancellable", True)) as inner.w:
                    return await inner.evaluate(body)
            case {"outer": body}:
                return await self.outer.evaluate(body)
            case {"spawn": body, "as": name}:
                self.opened[name] = ({}, asyncio.create_task(self.evaluate(body)))
                await asyncio.sleep(0)
                return None
            case {"wait": names}:
                tasks = [self.opened[name][1] for name in names]
                first = await w.wait(tasks, timeout=to_delay(node.get("timeout")))
                # A branch without a value gives null in the other languages' scripts.
                return None if first is True else first
            case {"lock": name, "do": body}:
                lock = self.locks.setdefault(name, Lock(node.get("size", 1)))
                return await getattr(lock, f"run_{node.get('style', 'queue')}")(partial(self.evaluate, body))
            case {"push": body}:
                self.undo.append(body)
                return None
            case {"undo": True}:
                values = []
                while self.undo:
                    values.append(await self.evaluate(self.undo.pop()))
                return values
            case {"dropUndos": True}:
                w.drop_undos()
                return None
            case {"try": body, "finally": last}:
                try:
                    return await self.evaluate(body)
                finally:
                    await self.evaluate(last)
            case {"parseLater": event_types}:
                signals = await asyncio.gather(*(w.receive(event_type) for event_type in event_types))
                return [signal.json() for signal in signals]
            case {"open": operation, "as": name}:
                self.opened[name] = (operation, self.open(operation))
                return None
            case {"await": name}:
                operation, future = self.opened[name]
                return to_value(operation, await future)
            case {"later": later, "after": after}:
                call = self.open(later)
                await self.evaluate(after)
                return await call
            case {"seq": nodes}:
                values = [await self.evaluate(child) for child in nodes]
                return values[-1] if values and isinstance(values[-1], sprag.Success | Restart) else values
            case {"all": nodes}:
                return await asyncio.gather(*(self.evaluate(child) for child in nodes))
            case {"settle": nodes}:
                tasks = [asyncio.create_task(self.evaluate(child)) for child in nodes]
                await asyncio.gather(*tasks, return_exceptions=True)
                return [task.result() for task in tasks]
            case {"set": texts}:
                return await self.pay_each(set(texts))
            case {"race": nodes}:
                tasks = [asyncio.create_task(self.evaluate(child)) for child in nodes]
                done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
                return next(task for task in tasks if task in done).result()
            case {"repeat": count, "do": body}:
                value = None
                for _ in range(count):
                    value = await self.evaluate(body)
                return value
            case {"try": _, "catch": _}:
                return await self.attempt(node)
            case {"status": status}:
                w.set_status(status)
                return None
            case {"elapsed": True}:
                return now_millis() - self.began
            case {"random": True}:
                return await self.check_random()
            case {"ids": count}:
                return await self.check_ids(count)
            case {"setting": source}:
                return read_setting(source)
            case {"keys": count}:
                return len({await w.step("key", lambda key: key) for _ in range(count)})
            case {"mistake": mistake}:
                return await self.make_mistake(mistake)
            case {"outside": effect}:
                use_effect(effect)
                return None
            case {"throw": kind}:
                raise sprag.failed(kind, "the script asked for it")
            case {"discard": reason}:
                return sprag.discard(reason)
            case {"restart": body}:
                return w.restart(body)
        raise sprag.dead_letter("bad-body", f"unknown node: {json.dumps(node)}")

    def run_step(self, node: Node, key: str, *args: Any) -> Any:
        if "push" in node:
            self.undo.append(node["push"])
        value = run_actions(self.w, node, key, *args)
        if "reads" in node:
            value = read_setting(node["reads"]) is not None
        return len(self.undo) if node.get("length") else value

    def create_undo(self, node: Node) -> Callable[..., Any] | None:
        def undo(key: str, result: Any, *_: Any) -> Any:
            value = len(self.undo) if node["undo"].get("length") else result
            return run_actions(self.w, node["undo"] | {"value": value}, key)

        return undo if "undo" in node else None

    def open(self, node: Node) -> asyncio.Future[Any]:
        cancellable = node.get("cancellable", True)
        if "sleep" in node:
            return self.w.sleep(timedelta(milliseconds=node["sleep"]), cancellable=cancellable)
        if "receive" in node:
            timeout = to_delay(node.get("timeout"))
            return self.w.receive(node["receive"], timeout=timeout, key=node.get("key"), cancellable=cancellable)
        return self.w.call(
            node["call"],
            node["type"],
            json=node.get("json"),
            session_id=node.get("session"),
            args=node.get("args", ()),
            cancellable=cancellable,
            undo=self.create_undo(node),
        )

    async def attempt(self, node: Node) -> Any:
        try:
            return await self.evaluate(node["try"])
        except (Cancelled, Failure) as error:
            kind = "cancelled" if isinstance(error, Cancelled) else error.kind
            selected = {"cancelled": Cancelled, "timed-out": TimedOut}.get(node.get("only", ""), Exception)
            if kind is None or not isinstance(error, selected):
                raise
            value = {"error": kind, "then": await self.evaluate(node["catch"])}
            if node.get("rethrow"):
                raise
            if node.get("inspect"):
                value |= {"text": str(error), "details": getattr(error, "details", None)}
            return value

    async def pay_each(self, sellers: set[str]) -> None:
        await self.w.step("prepare", lambda key: len({key: True}))
        for count, seller in enumerate(sellers, start=1):
            # Without arguments, so that only the set's order keeps a replay right.
            await self.w.step("pay", partial(run_actions, self.w, {"count": seller}))
            if count == len(sellers) // 2:
                await self.w.sleep(timedelta(seconds=1))

    async def make_mistake(self, mistake: str) -> Any:
        w = self.w
        match mistake:
            case "error":
                raise RuntimeError("the script has a bug")
            case "nested":
                return await w.step("nested", lambda _: w.sleep(timedelta(seconds=1)))
            case "result":
                return await w.step("result", lambda _: object())
            case "variable":
                keys: list[str] = []
                await w.step("assign", keys.append)
                return await (w.sleep(timedelta(seconds=1)) if keys else w.step("unassigned", lambda _: None))
        raise sprag.dead_letter("bad-body", f"unknown mistake: {mistake}")

    async def check_random(self) -> bool:
        await self.w.step("draw", lambda _: random.random())
        values = [random.random(), now_millis()]
        recorded = await self.w.step("record", lambda _: values)
        await self.w.sleep(timedelta(seconds=1))
        return bool(recorded == values)

    async def check_ids(self, count: int) -> bool:
        generator = random.Random()

        def draw() -> list[object]:
            return [random.random(), generator.random(), str(uuid.uuid4())]

        own = draw()
        steps = [self.w.step("id", lambda _: [*draw(), secrets.token_hex()]) for _ in range(count)]
        ids = [value for values in [own, *await asyncio.gather(*steps), draw()] for value in values]
        return len(set(ids)) == len(ids)


def read_setting(source: str) -> str | None:
    if source == "config":
        return config.get("regions")
    return (dict(os.environ) if source == "all" else os.environ).get("REGIONS")


class Lock:
    """Runs up to `size` jobs at a time. Each method is one style of doing so."""

    def __init__(self, size: int) -> None:
        self.free = size
        self.semaphore = asyncio.Semaphore(size)
        self.last: asyncio.Future[None] | None = None
        self.waiters: list[asyncio.Future[None]] = []
        self.jobs: list[tuple[Job, contextvars.Context, asyncio.Future[asyncio.Task[Any]]]] = []

    async def run_chain(self, job: Job) -> Any:
        previous = self.last
        released = self.last = asyncio.get_running_loop().create_future()
        try:
            if previous:
                await previous
            return await job()
        finally:
            released.set_result(None)

    async def run_queue(self, job: Job) -> Any:
        if self.free:
            self.free -= 1
        else:
            self.waiters.append(asyncio.get_running_loop().create_future())
            await self.waiters[-1]
        try:
            return await job()
        finally:
            if self.waiters:
                self.waiters.pop(0).set_result(None)
            else:
                self.free += 1

    async def run_reversed(self, job: Job) -> Any:
        async with self.semaphore:
            return await job()

    async def run_jobs(self, job: Job) -> Any:
        finished = asyncio.get_running_loop().create_future()
        self.jobs.append((job, contextvars.copy_context(), finished))
        if self.free:
            self.free -= 1
            # The workflow's loop keeps its tasks alive.
            asyncio.create_task(self.work())  # noqa: RUF006
        return (await finished).result()

    async def work(self) -> None:
        while self.jobs:
            job, variables, finished = self.jobs.pop(0)
            task = asyncio.create_task(job(), context=variables)
            await asyncio.wait([task])
            finished.set_result(task)
        self.free += 1


def to_value(node: Node, outcome: Any) -> Any:
    if not isinstance(outcome, Message):
        return outcome
    body = outcome.json() if outcome.payload() else None
    if "member" in node and node["member"] not in (body or {}):
        raise KeyError(node["member"])
    return body


def run_actions(w: Workflow, node: Node, key: str, *args: Any) -> Any:
    if "progress" in node:
        w.report_progress(node["progress"])
    if "post" in node:
        status = http.post(node["post"], headers={"Idempotency-Key": key}, body=b"").status
        if status != 200:
            raise sprag.transient(f"the server answered {status}")
    if "count" in node:
        state.set_json(node["count"], state.get_json(node["count"], 0) + 1)
    if "sessionCount" in node:
        state.session.set_json(node["sessionCount"], state.session.get_json(node["sessionCount"], 0) + 1)
    if "publish" in node:
        sprag.publish("out", node["publish"], body=json.dumps(node.get("value")), content_type="application/json")
    if context.attempt() <= node.get("errors", 0):
        raise RuntimeError(f"try {context.attempt()} fails")
    if "fail" in node:
        failure = sprag.failed(node["fail"], node.get("text", "the script asked for it"))
        if "details" in node:
            failure.details = node["details"]
        raise failure
    return node.get("value", list(args) if "args" in node else None)


def use_effect(effect: str) -> None:
    match effect:
        case "state":
            state.get("outside")
        case "session":
            state.session.get("outside")
        case "http":
            http.get("https://api.invalid/outside")
        case "publish":
            sprag.publish("out", "Outside")
        case "random":
            secrets.token_hex()
        case _:
            raise sprag.dead_letter("bad-body", f"unknown effect: {effect}")


def to_delay(millis: int | None) -> timedelta | None:
    return None if millis is None else timedelta(milliseconds=millis)


def now_millis() -> int:
    return time.time_ns() // 1_000_000
