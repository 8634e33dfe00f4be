"""Runs each test with every client, against one host."""

import json
import queue
import re
import tempfile
import threading
from base64 import b64encode
from datetime import UTC, datetime, timedelta
from email.utils import format_datetime
from pathlib import Path
from typing import Any

from fixture import (
    HERE,
    LIMIT,
    ODD,
    ODD_ENTITY,
    Client,
    ClientTestCase,
    Gate,
    Host,
    Proxy,
    Request,
    Response,
    each_client,
    new_session,
    respond,
    until,
)

TRACE = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01"
BYTES = bytes(range(256)) * 40


def count(session: str, **fields: Any) -> dict[str, Any]:
    return {"type": "Count", "session": session, **fields}


def drop_response(request: Request) -> None:
    assert request.forward().status == 200


def truncate_response(request: Request) -> Response:
    response = request.forward()
    response.body = response.body[:-1]
    return response


def end_wait_early(request: Request) -> Response:
    request.target = re.sub(r"timeout=\d+ms", "timeout=1ms", request.target)
    return request.forward()


class Clients(ClientTestCase):
    @classmethod
    def setUpClass(cls) -> None:
        host = Host(Path(cls.enterClassContext(tempfile.TemporaryDirectory())))
        cls.start_clients(host, "orders", "no-inbox", "windowed", "small", "unread", ODD_ENTITY)

    def counted(
        self, client: Client, session: str, entity: str = "orders", endpoint: str | None = None
    ) -> list[dict[str, Any]]:
        """The session's messages that took effect. A marker message follows those that are still queued."""
        endpoint = endpoint or entity
        marker = client.run("send", entity, count(session))
        entries: list[dict[str, Any]] = []

        def has_marker() -> bool:
            entries[:] = client.run("query", endpoint, {"type": "List", "session": session})
            return bool(entries) and entries[-1]["id"] == marker

        until(has_marker)
        return entries[:-1]

    def counted_ids(self, client: Client, session: str, entity: str = "orders") -> list[str]:
        return [entry["id"] for entry in self.counted(client, session, entity)]

    @each_client
    def test_messages_arrive_unchanged(self, client: Client) -> None:
        session, headers = ODD + client.name, {"text": ODD, "number": -7, "flag": True}
        options = {"url": Proxy(self.host).url, "traceparent": TRACE}
        bodies = [
            ({"json": {"n": [1, None], "s": ODD}}, "application/json", None),
            ({"json": 0}, "application/json", b"0"),
            ({"text": f'"{ODD}\n'}, "text/plain; charset=utf-8", f'"{ODD}\n'.encode()),
            ({"base64": b64encode(BYTES).decode()}, "application/octet-stream", BYTES),
            ({"text": "<a/>", "contentType": "application/xml"}, "application/xml", b"<a/>"),
            ({}, None, b""),
        ]

        def messages(method: str) -> list[dict[str, Any]]:
            common = count(session, headers=headers, correlationId=ODD)
            return [common | body | {"id": f"{session} {method} {n}"} for n, (body, _, _) in enumerate(bodies)]

        ids = [client.run("send", ODD_ENTITY, message, **options) for message in messages("send")]
        ids += client.run("sendBatch", ODD_ENTITY, *messages("batch"), **options)
        replies = [client.run("call", ODD_ENTITY, it, endpoint="billing", **options) for it in messages("call")]
        ids += [reply["id"] for reply in replies]
        self.assertEqual(ids, [it["id"] for method in ("send", "batch", "call") for it in messages(method)])
        self.assertEqual(client.run("wait", ODD_ENTITY, id=ids[-1], endpoint="billing", **options), replies[-1])

        entries = self.counted(client, session, ODD_ENTITY, "billing")
        self.assertEqual([entry["id"] for entry in entries], ids)
        self.assertEqual(entries[-len(replies) :], replies)
        for entry, (body, content_type, expected) in zip(entries, bodies * 3, strict=True):
            received = bytes(entry["body"])
            self.assertEqual(received if expected is not None else json.loads(received), body.get("json") or expected)
            fields = [entry[name] for name in ("endpoint", "session", "correlationId", "contentType", "headers")]
            self.assertEqual(fields, ["billing", session, ODD, content_type, headers])
            self.assertEqual(entry["traceparent"][:35], TRACE[:35])

    @each_client
    def test_a_reply_can_be_sent_again_unchanged(self, client: Client) -> None:
        text = (
            '{"id":820982911946154508,"n":[-9007199254740993,340282366920938463463374607431768211455,'
            '0.1234567890123456789012,1e999,1e-999,0.1],"__proto__":{"a":1}}'
        )
        self.assertEqual(client.run("resend", "orders", {"type": "Echo", "session": new_session(), "text": text}), text)
        not_utf8 = {"type": "Echo", "session": new_session(), "base64": b64encode(b'"\xff"').decode()}
        self.error_of(client.start("resend", "orders", not_utf8), None)

    @each_client
    def test_a_value_is_sent_exactly_or_refused(self, client: Client) -> None:
        """Each adapter has the values of its language, with their JSON, or null if they must be refused."""
        results = client.run("writeValues", "orders")
        self.assertGreater(len(results), 5)
        self.assertEqual([actual for _, actual in results], [expected for expected, _ in results])

    def test_a_dotnet_payload_keeps_its_data_or_is_refused(self) -> None:
        """The cases are in dotnet/Payloads."""
        for client in self.clients:
            if client.name == "dotnet":
                outcomes = client.run("payloads", "orders")
                self.assertGreater(len(outcomes), 150)
                self.assertEqual([outcome for outcome in outcomes if not outcome["passed"]], [])

    @each_client
    def test_a_misplaced_or_unknown_option_is_an_error(self, client: Client) -> None:
        proxy = Proxy(self.host)
        results = client.run("misuse", "orders", url=proxy.url)
        self.assertGreater(len(results), 5)
        for word, error in results:
            self.assertIn(word, error)
            self.assertNotIn(self.token, error)
        self.assertEqual(proxy.requests, [])

    @each_client
    def test_a_wait_gives_the_outcome_of_a_sent_message(self, client: Client) -> None:
        for entity in ("orders", "no-inbox"):
            gate = Gate()
            sent = client.run("send", entity, count(new_session(), headers=gate.headers))
            gate.await_run()
            proxy = Proxy(self.host)
            waiting = client.start("wait", entity, id=sent, url=proxy.url)
            until(lambda proxy=proxy: proxy.requests)
            gate.open()
            self.assertIsNone(waiting.result(LIMIT))
            self.assertIsNone(client.run("wait", entity, id=sent))
            failed = client.run("send", entity, {"type": "Fail", "session": new_session(), "text": "no tea"})
            self.error_of(client.start("wait", entity, id=failed), "CallFailed", kind="out-of-stock", text="no tea")

    def test_the_clients_have_the_json_code_of_the_sdks(self) -> None:
        root = HERE.parent.parent
        for sdk, client in [
            ("javascript/sprag/exact-json.js", "typescript/exact-json.js"),
            ("javascript/sprag/message-types.d.ts", "typescript/message-types.d.ts"),
            ("python/sprag/_json.py", "python/sprag_client/_json.py"),
        ]:
            self.assertEqual((root / "guests" / sdk).read_text(), (root / "host/clients" / client).read_text())

    @each_client
    def test_sends_can_be_scheduled(self, client: Client) -> None:
        at = datetime.now(UTC).replace(microsecond=0) + timedelta(days=2)
        times = [{"at": at.isoformat()}, {"delay": 86_400_000}, {"ttl": 3_600_000}]
        proxy = Proxy(self.host)
        ids = client.run("sendBatch", "unread", *({"type": "Count"} | fields for fields in times), url=proxy.url)
        scheduled = self.host.command("peek", "unread", "--subqueue=scheduled")["items"]
        due = {it["message_id"]: datetime.fromisoformat(it["due_at"]) for it in scheduled}
        self.assertEqual(due[ids[0]], at)
        self.assertTrue(at - timedelta(days=1) <= due[ids[1]] < at)
        self.assertEqual(json.loads(proxy.requests[0].body)[2]["ttl_ms"], 3_600_000)
        self.assertEqual(client.run("sendBatch", "unread"), [])

    @each_client
    def test_replies_need_not_be_json(self, client: Client) -> None:
        echo = {"type": "Echo", "session": new_session(), "base64": b64encode(BYTES).decode(), "contentType": "a/b"}
        expected = {"type": "Échø 100%", "contentType": "a/b", "base64": echo["base64"]}
        self.assertEqual(client.run("call", "orders", echo | {"id": echo["session"]}, raw=True), expected)
        self.assertEqual(client.run("wait", "orders", id=echo["session"], raw=True), expected)
        self.assertEqual(client.run("query", "orders", echo | {"type": "List"}, raw=True)["type"], "Listed")
        self.assertIsNone(client.run("call", "orders", echo | {"type": "Silent"}))
        self.assertIsNone(client.run("call", "orders", echo | {"type": "Silent"}, raw=True))
        not_json = client.start("call", "orders", {"type": "Echo", "session": echo["session"], "text": "<a/>"})
        self.error_of(not_json, "JSONDecodeError" if client.name.startswith("python") else "SpragError")

    @each_client
    def test_a_failure_parks_the_next_call_until_it_is_skipped(self, client: Client) -> None:
        session = new_session()
        failure = {"kind": "out-of-stock", "text": ODD, "httpStatus": 422}
        failing = {"type": "Fail", "session": session, "text": ODD}
        self.error_of(client.start("query", "orders", failing | {"type": "Refuse"}), "CallFailed", **failure)
        failed = self.error_of(client.start("call", "orders", failing), "CallFailed", outcome="failed", **failure)
        parked = client.start("call", "orders", count(session))
        [id] = self.error_of(parked, "CallPending", status="parked")["messageIds"]
        proxy = Proxy(self.host, end_wait_early)
        waiting = client.start("wait", "orders", id=id, url=proxy.url)
        until(lambda: len(proxy.requests) >= 2)
        self.host.command("skip", failed["messageIds"][0], "--reason=test")
        self.assertEqual(waiting.result(LIMIT)["id"], id)
        self.assertEqual(self.counted_ids(client, session), [id])
        handoff = client.start("call", "orders", {"type": "HandOff", "session": session})
        self.error_of(handoff, "CallPending", status="handed-off")

    @each_client
    def test_a_repeat_is_reported_with_whether_its_body_differs(self, client: Client) -> None:
        session = new_session()
        bodies = ["first", "first", "second"]
        repeats = [client.run("repeats", "orders", count(session, id=session, text=body)) for body in bodies]
        self.assertEqual(repeats, [[], [False], [True]])
        self.assertEqual(self.counted_ids(client, session), [session])

    @each_client
    def test_a_slow_call_is_awaited_until_the_deadline(self, client: Client) -> None:
        session, gate, proxy = new_session(), Gate(), Proxy(self.host, end_wait_early)
        # Only one subscription matches, so the client learns the endpoint from the response.
        calling = client.start("call", ODD_ENTITY, count(session, headers=gate.headers), url=proxy.url)
        until(lambda: len(proxy.requests) >= 2)
        self.assertEqual([request.method for request in proxy.requests[:2]], ["POST", "GET"])
        id = proxy.requests[0].query["id"]
        self.assertIn("request", proxy.requests[1].query)

        # On a busy machine, the deadline can pass before the host's response arrives.
        waiting = client.start("wait", ODD_ENTITY, id=id, endpoint="billing", timeout=1000)
        error = self.error_of(waiting, None, messageIds=[id])
        self.assertIn((error["error"], error.get("status")), [("CallPending", "pending"), ("OutcomeUnknown", None)])
        gate.open()
        self.assertEqual(calling.result(LIMIT)["id"], id)

    @each_client
    def test_overload_and_lost_responses_are_retried(self, client: Client) -> None:
        session = new_session()
        key_in_use = Response(409, {}, b'{"code": "SPR0217"}')
        scripts = [
            [respond(429), respond(502), drop_response],
            [respond(503), respond(504), truncate_response],
            [respond(507), lambda _: key_in_use, lambda _: None],
        ]
        # Without an inbox, only the Idempotency-Key keeps a repeated send from taking effect twice.
        operations = [("call", "orders"), ("send", "no-inbox")]
        runs = [(*operation, Proxy(self.host, *faults)) for faults in scripts for operation in operations]
        results = [client.start(method, entity, count(session), url=proxy.url) for method, entity, proxy in runs]
        results = [result.result(LIMIT) for result in results]
        self.assertEqual([len(proxy.requests) for _, _, proxy in runs], [4] * 6)
        self.assertCountEqual(self.counted(client, session), results[::2])
        self.assertCountEqual(self.counted_ids(client, session, "no-inbox"), results[1::2])

        proxy = Proxy(self.host, truncate_response, respond(429, retry_after="1"))
        self.assertEqual(client.run("query", "orders", {"type": "List", "session": "none"}, url=proxy.url), [])
        self.assertGreaterEqual(proxy.requests[2].at - proxy.requests[1].at, 1)

    def test_a_full_queue_is_retried(self) -> None:
        gate, statuses = Gate(), queue.Queue()

        def record_status(request: Request) -> Response:
            response = request.forward()
            statuses.put(response.status)
            return response

        self.clients[0].run("send", "small", count("filler", text="x" * 15_000, headers=gate.headers))
        message = count("after", text="x" * 2_000)
        calls = [it.start("call", "small", message, url=Proxy(self.host, record_status).url) for it in self.clients]
        self.assertEqual([statuses.get(timeout=LIMIT) for _ in calls], [507] * len(calls))
        gate.open()
        self.assertCountEqual([call.result(LIMIT)["count"] for call in calls], range(1, len(calls) + 1))

    @each_client
    def test_other_errors_are_not_retried(self, client: Client) -> None:
        elsewhere = Proxy(self.host)
        redirect = respond(307, location=f"{elsewhere.url}api/send/orders")
        for method in ("send", "call"):
            for entity, message, faults, name, status in [
                ("forbidden", count("s"), [], "SpragError", 403),
                ("orders", {"type": "Count"}, [], "SpragError", 400),
                ("orders", count("s"), [redirect], "SpragError", 307),
                ("orders", count("s"), [respond(500)], "OutcomeUnknown", 500),
                ("orders", count("s"), [respond(502), respond(401)], "OutcomeUnknown", 401),
                ("orders", count("s"), [respond(202)], "OutcomeUnknown", 202),
            ]:
                proxy = Proxy(self.host, *faults)
                error = self.error_of(client.start(method, entity, message, url=proxy.url), name, httpStatus=status)
                self.assertEqual(len(proxy.requests), len(faults) or 1)
                self.assertEqual(len(error["messageIds"]), 1)
                if not faults:
                    self.assertRegex(error["code"], r"^SPR\d{4}$")
        self.assertEqual(elsewhere.requests, [])

    @each_client
    def test_the_token_stays_secret(self, client: Client) -> None:
        self.assertNotIn(self.token, client.run("inspect", ""))
        for options in (
            {"token": f"{self.token}\n{self.token}"},
            {"url": f"http://a:{self.token}@{self.host.address}"},
        ):
            error = self.error_of(client.start("send", "orders", count("s"), **options), None)
            self.assertIn(error["error"], ("TypeError", "ValueError", "Argument"))
        if client.name == "dotnet":
            elsewhere = Proxy(self.host, lambda _: Response(200, {}, b"1"))
            proxy = Proxy(self.host, respond(307, location=f"{elsewhere.url}api/call/orders"))
            self.error_of(client.start("call", "orders", count("s"), url=proxy.url, inject=True), "OutcomeUnknown")
            self.assertNotIn("authorization", elsewhere.requests[0].headers)

    @each_client
    def test_an_unknown_outcome_carries_the_id(self, client: Client) -> None:
        def lose_response(request: Request) -> Response:
            drop_response(request)
            return Response(503, {"retry-after": format_datetime(datetime.now(UTC) + timedelta(hours=1), True)})

        session = new_session()
        call = client.start("call", "orders", count(session), url=Proxy(self.host, lose_response).url)
        ids = self.error_of(call, "OutcomeUnknown")["messageIds"]
        self.assertEqual(client.run("call", "orders", count(session, id=ids[0]))["count"], 1)
        batch = client.start("sendBatch", "orders", *[count(session)] * 2, url=Proxy(self.host, lose_response).url)
        ids += self.error_of(batch, "OutcomeUnknown")["messageIds"]
        client.run("sendBatch", "orders", *(count(session, id=id) for id in ids[1:]))
        self.assertEqual(self.counted_ids(client, session), ids)

        rejected = client.start(
            "send", "orders", count(session), url=Proxy(self.host, respond(429, retry_after="3600")).url
        )
        self.error_of(rejected, "SpragError", httpStatus=429)

        silent = Proxy(self.host, *[lambda _: threading.Event().wait()] * 3)
        self.error_of(client.start("send", "orders", count("s"), url=silent.url, timeout=200), "OutcomeUnknown")
        query = client.start("query", "orders", {"type": "List", "session": "s"}, url=silent.url, timeout=200)
        self.error_of(query, "SpragError", messageIds=[])

    def test_a_cancelled_call_carries_the_id(self) -> None:
        for client in self.clients:
            if name := {"typescript": "OutcomeUnknown", "dotnet": "SpragCanceled"}.get(client.name):
                gate = Gate()
                call = client.start("call", "orders", count(new_session(), headers=gate.headers))
                gate.await_run()
                client.cancel(call)
                [id] = self.error_of(call, name)["messageIds"]
                gate.open()
                self.assertEqual(client.run("wait", "orders", id=id)["count"], 1)

    def test_a_kill_during_runs(self) -> None:
        gate, calls = Gate(), []
        for client in self.clients:
            session = new_session()
            messages = [count(session, json=n, headers=gate.headers) for n in range(5)]
            calls.append((client, session, [client.start("call", "orders", message) for message in messages]))
        for _ in self.clients:
            gate.await_run()
        self.host.kill()
        gate.open()
        self.host.start()
        for client, session, results in calls:
            with self.subTest(client.name):
                replies = [result.result(LIMIT) for result in results]
                self.assertEqual(
                    [(it["session"], bytes(it["body"])) for it in replies], [(session, b"%d" % n) for n in range(5)]
                )
                self.assertCountEqual(self.counted(client, session), replies)

    def test_a_kill_between_the_commit_and_the_response(self) -> None:
        committed, restarted = threading.Semaphore(0), threading.Event()

        def hold_response(request: Request) -> None:
            drop_response(request)
            committed.release()
            restarted.wait()

        runs = []
        for client in self.clients:
            for method, entity, size in [
                ("call", "orders", 1),
                ("call", "no-inbox", 1),
                ("send", "orders", 1),
                ("sendBatch", "orders", 3),
                ("sendBatch", "windowed", 3),
            ]:
                session, proxy = new_session(), Proxy(self.host, hold_response)
                result = client.start(method, entity, *[count(session)] * size, url=proxy.url)
                runs.append((client, method, entity, session, proxy, result))
        for _ in runs:
            self.assertTrue(committed.acquire(timeout=LIMIT))
        self.host.kill()
        self.host.start()
        restarted.set()
        for client, method, entity, session, proxy, result in runs:
            with self.subTest(client.name, method=method, entity=entity):
                value = result.result(LIMIT)
                ids = [value["id"]] if method == "call" else [value] if method == "send" else value
                self.assertEqual(self.counted_ids(client, session, entity), ids)
                self.assertGreaterEqual(len(proxy.requests), 2)
