"""Starts, signals, cancels and awaits workflows with every client. guests/workflows/README.md describes `Script`."""

import tempfile
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from typing import Any

from fixture import (
    HERE,
    LIMIT,
    ODD,
    REPLIER,
    Client,
    ClientTestCase,
    Host,
    Proxy,
    Request,
    Server,
    each_client,
    new_session,
    respond,
    until,
)

RECEIVE = {"receive": ["Go"]}


def script(session: str, node: dict[str, Any], **fields: Any) -> dict[str, Any]:
    return {"type": "Script", "session": session, "json": node, **fields}


def signal(session: str, value: object) -> dict[str, Any]:
    return {"type": "Go", "session": session, "json": value}


def drop_acceptance(request: Request) -> None:
    assert request.forward().status == 202


class FakeProvider:
    """Responds with 503 to every path that is not in `repaired`."""

    def __init__(self) -> None:
        self.repaired: set[str] = set()
        self.address = Server(self.serve).address

    def serve(self, handler: BaseHTTPRequestHandler) -> None:
        handler.send_response(200 if handler.path in self.repaired else 503)
        handler.end_headers()


class Workflows(ClientTestCase):
    @classmethod
    def setUpClass(cls) -> None:
        cls.provider = FakeProvider()
        directory = Path(cls.enterClassContext(tempfile.TemporaryDirectory()))
        config = (HERE / "workflows.toml").read_text().replace("@PROVIDER@", cls.provider.address)
        cls.start_clients(Host(directory, config, REPLIER.with_name("workflows-rust.wasm")), "work", "enveloped")

    def start_workflow(self, client: Client, session: str, node: dict[str, Any]) -> str:
        return client.run("startWorkflow", "work", script(session, node))["messageId"]

    @each_client
    def test_a_sent_start_does_not_pass_for_a_workflow_without_a_result(self, client: Client) -> None:
        sent = client.run("send", "work", script(new_session(), RECEIVE))
        error = self.error_of(client.start("awaitWorkflow", "work", id=sent), None, httpStatus=409)
        self.assertIn("start workflows with a call", error["dump"])

    @each_client
    def test_a_retried_start_runs_once_and_another_process_gets_its_result(self, client: Client) -> None:
        session = new_session()
        proxy = Proxy(self.host, drop_acceptance)
        start = client.run("startWorkflow", "work", script(session, RECEIVE), url=proxy.url)
        id = start["messageId"]
        self.assertEqual((start["entity"], start["endpoint"]), ("work", "work"))
        self.assertEqual([(it.query["id"], it.query["timeout"]) for it in proxy.requests], [(id, "0s")] * 2)

        other = self.clients[self.clients.index(client) - 1]
        proxy = Proxy(self.host, respond(503))
        result = other.start("awaitWorkflow", "work", id=id, url=proxy.url, timeout=None)
        until(lambda: len(proxy.requests) == 2)
        # The default deadline of 30 seconds would shorten this wait.
        self.assertEqual(proxy.requests[1].query["timeout"], "30000ms")
        client.run("signalWorkflow", "work", signal(session, [ODD]))
        self.assertEqual(result.result(LIMIT), [ODD])

        self.assertEqual(client.run("startWorkflow", "work", script(session, RECEIVE, id=id))["messageId"], id)
        self.assertEqual(client.run("awaitWorkflow", "work", id=id, raw=True)["contentType"], "application/json")
        # This call runs after any repeated start.
        self.assertEqual(client.run("call", "work", {"type": "Progress", "session": session})["phase"], "completed")

    @each_client
    def test_a_second_start_is_refused(self, client: Client) -> None:
        session = new_session()
        self.start_workflow(client, session, RECEIVE)
        second = script(session, RECEIVE, id=new_session())
        refusal = {"kind": "still-running", "messageIds": [second["id"]]}
        # Whether the first attempt already knows the refusal depends on the worker's speed.
        if client.start("startWorkflow", "work", second).exception(LIMIT) is None:
            self.error_of(client.start("awaitWorkflow", "work", id=second["id"]), "CallFailed", **refusal)
        self.error_of(client.start("startWorkflow", "work", second), "CallFailed", **refusal)

    @each_client
    def test_a_wait_ends_at_its_timeout(self, client: Client) -> None:
        id = self.start_workflow(client, new_session(), RECEIVE)
        error = self.error_of(client.start("awaitWorkflow", "work", id=id, timeout=200), None, messageIds=[id])
        # On a busy machine, the deadline can pass before the host's response arrives.
        self.assertIn(error["error"], ("CallPending", "OutcomeUnknown"))

    @each_client
    def test_a_cancellation_selects_its_workflow_and_can_be_forced(self, client: Client) -> None:
        compensating = {"try": RECEIVE, "catch": {"step": "undo", "value": "undone", "cancellable": False}}
        session = new_session()
        id = self.start_workflow(client, session, compensating)
        client.run("cancelWorkflow", "work", cancellation={"session": session, "workflow": "Other", "force": True})
        client.run("cancelWorkflow", "work", cancellation={"session": session})
        self.assertEqual(client.run("awaitWorkflow", "work", id=id), {"error": "cancelled", "then": "undone"})

        id = self.start_workflow(client, session, compensating)
        forced = {"session": session, "workflow": "Script", "reason": ODD, "force": True, "id": new_session()}
        self.assertEqual(client.run("cancelWorkflow", "work", cancellation=forced), forced["id"])
        self.error_of(client.start("awaitWorkflow", "work", id=id), "CallFailed", kind="cancelled", text=ODD)

    @each_client
    def test_a_cancellation_needs_no_envelope(self, client: Client) -> None:
        session = new_session()
        event = {"specversion": "1.0", "id": session, "source": "/test", "type": "Script", "data": RECEIVE}
        id = f"ce:/test#{session}"
        start = script(session, event, id=id, contentType="application/cloudevents+json")
        client.run("startWorkflow", "enveloped", start)
        client.run("cancelWorkflow", "enveloped", cancellation={"session": session, "reason": ODD})
        self.error_of(client.start("awaitWorkflow", "enveloped", id=id), "CallFailed", kind="cancelled", text=ODD)

    @each_client
    def test_a_failed_workflow_can_be_awaited_again_after_its_repair(self, client: Client) -> None:
        session = new_session()
        step = {"step": "book", "post": f"http://{self.provider.address}/{session}", "giveUpAfter": 1}
        id = self.start_workflow(client, session, {"seq": [step, RECEIVE]})
        self.error_of(client.start("awaitWorkflow", "work", id=id), "CallFailed", kind="gave-up", outcome="failed")

        self.provider.repaired.add(f"/{session}")
        [failed] = self.host.command("events", f"--session={session}", "--outcome=failed")["items"]
        self.host.command("resubmit", failed["event_id"], "--reason=test")
        progress = {"type": "Progress", "session": session}
        until(lambda: client.run("query", "work", progress)["waitingFor"] == ["receive Go"])
        proxy = Proxy(self.host)
        result = client.start("awaitWorkflow", "work", id=id, url=proxy.url)
        until(lambda: proxy.requests)
        client.run("signalWorkflow", "work", signal(session, 7))
        self.assertEqual(result.result(LIMIT), [None, 7])

    @each_client
    def test_a_start_needs_a_session_and_a_response_of_the_host(self, client: Client) -> None:
        for method in ("startWorkflow", "signalWorkflow"):
            error = self.error_of(client.start(method, "work", {"type": "Script"}), None)
            self.assertIn(error["error"], ("TypeError", "ValueError", "Argument"))
        start = client.start("startWorkflow", "work", script("s", RECEIVE), url=Proxy(self.host, respond(200)).url)
        self.error_of(start, "OutcomeUnknown", httpStatus=200)
