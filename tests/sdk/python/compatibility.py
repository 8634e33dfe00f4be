"""Azure behaviour that the Python SDK depends on. SPRAG_TIER is the broker's emulated tier, or empty."""

import asyncio
import itertools
import os
import random
from datetime import UTC, datetime, timedelta
from typing import Any

from azure.core.exceptions import HttpResponseError
from azure.servicebus import ServiceBusClient, ServiceBusMessage, ServiceBusReceiveMode, TransportType
from azure.servicebus.aio import ServiceBusClient as AsyncClient
from azure.servicebus.exceptions import ServiceBusAuthenticationError
from azure.servicebus.management import CorrelationRuleFilter, ServiceBusAdministrationClient
from scenario import CONNECTION, PATIENCE, end, equal, raises, scenario

KEY = "SharedAccessKeyName=RootManageSharedAccessKey;SharedAccessKey=SAS_KEY_VALUE"
DELETE = ServiceBusReceiveMode.RECEIVE_AND_DELETE
QUEUE_NUMBERS = itertools.count()

client = ServiceBusClient.from_connection_string(CONNECTION, retry_total=0)
admin = ServiceBusAdministrationClient.from_connection_string(
    f"Endpoint=sb://{os.environ['SPRAG_ADMINISTRATION']};{KEY}"
)


def create_queue(**settings: Any) -> str:
    return admin.create_queue(f"queue-{next(QUEUE_NUMBERS)}", **settings).name


def send(queue: str, *messages: ServiceBusMessage) -> None:
    with client.get_queue_sender(queue) as sender:
        for message in messages:
            sender.send_messages(message)


@scenario("a locked message is re-sent with its id, partition key and delivery annotations")
def resend() -> None:
    source, target = create_queue(), create_queue(requires_duplicate_detection=True)
    original = ServiceBusMessage("x", message_id="id", partition_key="key", application_properties={"a": "b"})
    original.raw_amqp_message.delivery_annotations = {"hop": 1}
    send(source, original)
    with client.get_queue_receiver(source, max_wait_time=PATIENCE) as receiver:
        send(target, next(receiver), original)
    equal(admin.get_queue_runtime_properties(target).active_message_count, 1)
    with client.get_queue_receiver(target, receive_mode=DELETE, max_wait_time=PATIENCE) as receiver:
        copy = next(receiver)
    equal((copy.message_id, copy.partition_key, copy.application_properties), ("id", "key", {b"a": b"b"}))
    equal(copy.raw_amqp_message.delivery_annotations, {b"hop": 1})


@scenario("a session that has only state is listed")
def list_sessions() -> None:
    queue = create_queue(requires_session=True)
    with client.get_queue_receiver(queue, session_id="s") as receiver:
        receiver.session.set_state("state")
    equal(list(client.list_queue_sessions(queue)), ["s"])


@scenario("a session queue can forward, unless that would strand its messages")
def forward_sessions() -> None:
    target = create_queue(requires_session=True)
    send(create_queue(requires_session=True, forward_to=target), ServiceBusMessage("x", session_id="s"))
    equal(admin.get_queue_runtime_properties(target).active_message_count, 1)
    error = raises(HttpResponseError, lambda: admin.update_queue(admin.get_queue(target), forward_to=create_queue()))
    assert "drain it first" in str(error), error


@scenario("a topic counts its filters, keeps their dates and checks its duplicate window")
def administer_topic() -> None:
    topic = admin.create_topic("topic")
    admin.create_subscription("topic", "s")
    moment = datetime(2024, 2, 29, 1, 2, 3, tzinfo=UTC)
    dates: dict[str, Any] = {"utc": moment, "naive": moment.replace(tzinfo=None)}
    for name in ("a", "b"):
        admin.create_rule("topic", "s", name, filter=CorrelationRuleFilter(properties=dates))
    equal(vars(admin.get_rule("topic", "s", "a").filter)["properties"], dates)
    counts = admin.get_topic_runtime_properties("topic")
    equal((counts.sql_filter_count, counts.correlation_filter_count), (1, 2))
    topic.duplicate_detection_history_time_window = timedelta(days=8)
    raises(HttpResponseError, lambda: admin.update_topic(topic))


async def exchange_over_websockets(queue: str) -> None:
    connection = AsyncClient.from_connection_string(
        f"Endpoint=sb://localhost;{KEY}",
        transport_type=TransportType.AmqpOverWebsocket,
        custom_endpoint_address=os.environ["SPRAG_TLS"],
        connection_verify=os.environ["SPRAG_CERTIFICATE"],
    )
    body = random.Random(os.environ["SPRAG_SEED"]).randbytes(200_000)
    async with connection:
        sender, receiver = connection.get_queue_sender(queue), connection.get_queue_receiver(queue)
        await sender.send_messages(ServiceBusMessage(body))
        for _ in range(2):
            [message] = await receiver.receive_messages(max_wait_time=PATIENCE)
            assert b"".join(message.body) == body
            await sender.send_messages(message)
            await receiver.complete_message(message)


@scenario("the asynchronous client re-sends a large message over WebSockets")
def websockets() -> None:
    asyncio.run(exchange_over_websockets(create_queue()))


if os.environ["SPRAG_TIER"]:

    @scenario("a missing entity fails authentication")
    def missing_entity() -> None:
        raises(ServiceBusAuthenticationError, lambda: send("missing", ServiceBusMessage("x")))

    @scenario("the namespace has the Standard tier's sizes")
    def standard_sizes() -> None:
        equal(admin.get_namespace_properties().messaging_sku, "Standard")
        queue = admin.get_queue(create_queue())
        equal(queue.max_message_size_in_kilobytes, 256)
        admin.update_queue(queue)
        raises(HttpResponseError, lambda: create_queue(max_message_size_in_kilobytes=1024))
        raises(HttpResponseError, lambda: create_queue(max_size_in_megabytes=10_240))

    @scenario("a received message has only the fields that Azure sets")
    def received_fields() -> None:
        queue = create_queue()
        send(queue, ServiceBusMessage("x"))
        with client.get_queue_receiver(queue, receive_mode=DELETE, max_wait_time=PATIENCE) as receiver:
            raw = next(receiver).raw_amqp_message
        equal(set(raw.annotations or {}), {b"x-opt-enqueued-time", b"x-opt-sequence-number"})
        assert raw.header is not None
        equal((raw.header.durable, raw.header.priority, raw.delivery_annotations), (None, None, {}))


end()
