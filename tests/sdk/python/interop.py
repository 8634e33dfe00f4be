"""Runs samples/interop over AMQP, and reads the published CloudEvents with other projects' SDKs."""

import importlib
import json
import shutil
import sys
import tempfile
import uuid
from pathlib import Path

from azure.core.messaging import CloudEvent as AzureCloudEvent
from cloudevents.core.bindings import amqp
from dev_host import Host
from scenario import end, equal, scenario, until

SAMPLE = Path(__file__).resolve().parents[3] / "samples/interop"
sys.path.append(str(SAMPLE))
sample = importlib.import_module("send")


def run_sample(publish_format):
    """Checks that each producer's order ran once and was a duplicate once. Returns the published messages."""
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        shutil.copytree(SAMPLE / "handlers", directory / "handlers")
        config = (SAMPLE / "sprag.toml").read_text().replace('"cloudevents"', f'"{publish_format}"')
        (directory / "sprag.toml").write_text(config)
        host = Host(directory)
        try:
            with sample.connect(host.amqp) as client:
                ids = sample.send_all(client)
                ids["masstransit"] = uuid.UUID(ids["masstransit"]).hex
                until("every order has an outcome", lambda: len(host.events()) >= len(ids))
                for event_id in ids.values():
                    equal(until(event_id, lambda id=event_id: two_deliveries(host, id)), ["run", "duplicate"])
                equal(sorted(host.completed()), sorted(ids.values()))
                with client.get_queue_receiver("accepted") as receiver:
                    published = receiver.peek_messages(100)
            equal(sorted(message.session_id for message in published), sorted(ids))
            return published
        finally:
            host.end()


def two_deliveries(host, event_id):
    history = host.query("events", "show", event_id)["history"]
    return len(history) >= 2 and [entry["kind"] for entry in history]


def check_cloud_event(message):
    headers = {
        name.decode(): value.decode() if isinstance(value, bytes) else value
        for name, value in message.application_properties.items()
    }
    event = amqp.from_amqp_event(
        amqp.AMQPMessage({"content-type": message.content_type}, headers, b"".join(message.body))
    )
    equal((event.get_id(), event.get_source()), (message.message_id, "/sprag/orders"))
    equal((event.get_type(), event.get_data()), ("Shop.OrderAccepted", sample.ORDER))


@scenario("each format runs once; the CloudEvents and Azure SDKs read the structured output")
def structured():
    for message in run_sample("cloudevents"):
        check_cloud_event(message)
        equal(AzureCloudEvent.from_json(message).data, sample.ORDER)


@scenario("each format runs once; the CloudEvents SDK reads the binary output")
def binary():
    for message in run_sample("cloudevents-binary"):
        check_cloud_event(message)
        equal(json.loads(str(message)), sample.ORDER)


end()
