"""PyPI azure-servicebus sends requests to a handler in `sprag dev`, and receives its replies and its timers' output."""

import json
import shutil
import tempfile
from pathlib import Path

from azure.servicebus import ServiceBusClient, ServiceBusMessage, ServiceBusReceivedMessage
from dev_host import Host
from scenario import PATIENCE, end, scenario, until

COMPONENT = Path(__file__).parents[3] / "guests/out/conformance-c.wasm"
CONFIG = """
[[queue]]
name = "replies"
requires_session = true

[[topic]]
name = "requests"
subscriptions = [{ name = "quotes", requires_session = true }, { name = "audit" }]

[[endpoint]]
name = "quotes"
source = { topic = "requests", subscription = "quotes" }
handlers = ["quotes"]
inbox = { mode = "record" }
id_from = "$.id"
type_from = "$.type"
publish = ["replies"]
publish_format = "cloudevents-binary"

[handler.quotes]
grant = ["state"]
config = {}
"""
REPLY = {"op": "reply", "event_type": "Quote", "body": "7"}


def request(command: dict[str, object], session: str = "s", **fields: str) -> ServiceBusMessage:
    return ServiceBusMessage(json.dumps({"type": "Conformance", **command}), session_id=session, **fields)


def receive(session: str) -> ServiceBusReceivedMessage:
    with client.get_queue_receiver("replies", session_id=session) as receiver:
        (message,) = receiver.receive_messages(max_wait_time=PATIENCE)
        receiver.complete_message(message)
        return message


def has_outcome(outcome: str) -> bool:
    return any(event["outcome"] == outcome for event in host.events())


def replies() -> None:
    first = request({"steps": [REPLY]}, reply_to="replies", reply_to_session_id="client-1", message_id="request-1")
    second = request({"steps": [REPLY]}, reply_to="replies", reply_to_session_id="client-2", correlation_id="c-2")
    sender.send_messages([first, second])
    assert receive("client-2").correlation_id == "c-2"
    reply = receive("client-1")
    assert (reply.correlation_id, reply.subject, str(reply)) == ("request-1", "Quote", "7")


def reply_after_a_failure() -> None:
    failing = {"id": "order-3", "end": {"as": "failed", "kind": "k", "text": "t"}}
    sender.send_messages(request(failing, reply_to="replies", reply_to_session_id="client-3", message_id="request-3"))
    until("the request has failed", lambda: has_outcome("failed"))
    host.query("resubmit", "order-3", "--body", json.dumps({"type": "Conformance", "steps": [REPLY]}))
    assert receive("client-3").correlation_id == "request-3"


def timers() -> None:
    # The endpoint's selectors would make this an unclaimed type and a duplicate.
    scan = {"op": "state-scan", "prefix": "", "limit": 1}
    due = json.dumps({"type": "Other", "id": "order-4", "steps": [scan], "report": "replies"})
    timer = {"op": "set-timer", "event_type": "Conformance", "body": due}
    # More timer keys than a scan reads in one step.
    steps = [{**timer, "name": f"later-{number}", "delay": 3_600_000} for number in range(40)]
    steps += [{**timer, "name": name, "delay": 10} for name in ("cancelled", "fires")]
    steps += [{"op": "state-set", "key": "own", "value": "1"}]
    cancel = {"steps": [{"op": "cancel-timer", "name": "cancelled"}]}
    sender.send_messages([request({"id": "order-4", "steps": steps}, "t", correlation_id="c-4"), request(cancel, "t")])
    report = receive("t")
    assert (report.correlation_id, json.loads(str(report))) == ("c-4", {"results": [{"ok": [["own", "1"]]}]})
    until("the cancelled timer is skipped", lambda: has_outcome("skipped"))
    with client.get_subscription_receiver("requests", "audit") as other:
        assert [message.session_id for message in other.peek_messages(100)].count("t") == 2


with tempfile.TemporaryDirectory() as directory:
    folder = Path(directory)
    (folder / "handlers").mkdir()
    (folder / "sprag.toml").write_text(CONFIG)
    shutil.copy(COMPONENT, folder / "handlers/quotes.wasm")
    host = Host(folder)
    try:
        client = ServiceBusClient.from_connection_string(host.connection())
        with client, client.get_topic_sender("requests") as sender:
            scenario("each client gets its reply in its own session")(replies)
            scenario("a resubmitted request's reply refers to the original message id")(reply_after_a_failure)
            scenario("a timer reaches only its own subscription, unless it is cancelled")(timers)
    finally:
        host.end()

end()
