"""Sends the same order twice in each format: python send.py [HOST:PORT]."""

import json
import sys
import uuid
from collections.abc import Callable
from datetime import UTC, datetime
from typing import Any

from azure.eventgrid import EventGridEvent
from azure.servicebus import ServiceBusClient, ServiceBusMessage
from azure.servicebus.amqp import AmqpAnnotatedMessage, AmqpMessageProperties
from cloudevents.core.bindings import amqp
from cloudevents.core.v1.event import CloudEvent

ORDER = {"orderId": "A-1001", "total": 41.5}
BODY = json.dumps(ORDER)


def message(body: str | bytes, headers: dict[Any, Any] | None = None, **fields: Any) -> AmqpAnnotatedMessage:
    """Every copy gets a new transport id, unless its producer sets one."""
    fields.setdefault("message_id", str(uuid.uuid4()))
    return ServiceBusMessage(body, application_properties=headers, **fields).raw_amqp_message


def cloud_event(id: str) -> CloudEvent:
    attributes = {"specversion": "1.0", "id": id, "source": "/shop", "type": "OrderPlaced"}
    return CloudEvent(attributes | {"datacontenttype": "application/json"}, ORDER)


def plain(id: str) -> AmqpAnnotatedMessage:
    return message(BODY, message_id=id, subject="OrderPlaced")


def cloudevents_binary(id: str) -> AmqpAnnotatedMessage:
    event = amqp.to_binary_event(cloud_event(id))
    # The CloudEvents SDK gives the time as a 64-bit integer, which Azure's SDK cannot encode.
    event.application_properties["cloudEvents_time"] = datetime.now(UTC)
    return message(event.application_data, event.application_properties, content_type=event.properties["content-type"])


def cloudevents_structured(id: str) -> AmqpAnnotatedMessage:
    event = amqp.to_structured_event(cloud_event(id))
    return message(event.application_data, content_type=event.properties["content-type"])


def dapr(id: str) -> AmqpAnnotatedMessage:
    return message(amqp.to_structured_event(cloud_event(id)).application_data)


def event_grid(id: str) -> AmqpAnnotatedMessage:
    event = EventGridEvent(id=id, subject="orders/A-1001", event_type="OrderPlaced", data=ORDER, data_version="1")
    return message(json.dumps(event.serialize()))


def nimbus(id: str) -> AmqpAnnotatedMessage:
    envelope = {"EventContent": {"EventTypeId": "OrderPlaced", "EventJson": BODY}, "ErrorContent": None}
    headers = {"MessageType": "EventRequest", "EventTypeId": "OrderPlaced", "OriginatingFrom": "shop", "RetryCount": 0}
    forwarded = {"To": "orders", "From": "shop", "EventId": uuid.UUID(id)}
    return message(json.dumps(envelope), headers | forwarded, message_id=f"OrderPlaced-{id[:8]}")


def barewire(id: str) -> AmqpAnnotatedMessage:
    return message(BODY, {"BW-MessageType": "OrderPlaced", "message-id": id})


def masstransit(id: str) -> AmqpAnnotatedMessage:
    envelope = {"messageId": id, "messageType": ["urn:message:Shop:OrderPlaced"], "message": ORDER}
    return message(json.dumps(envelope), message_id=uuid.UUID(id).hex, content_type="application/vnd.masstransit+json")


def nservicebus(id: str) -> AmqpAnnotatedMessage:
    types = "Shop.OrderPlaced, Shop, Version=1.0.0.0, Culture=neutral, PublicKeyToken=null"
    return message(BODY.encode("utf-8-sig"), {"NServiceBus.EnclosedMessageTypes": types, "NServiceBus.MessageId": id})


def rebus(id: str) -> AmqpAnnotatedMessage:
    headers = {"rbs2-msg-type": "Shop.OrderPlaced, Shop", "rbs2-msg-id": id}
    return message(BODY, headers, message_id=id, subject=f"OrderPlaced/{id}")


def wolverine(id: str) -> AmqpAnnotatedMessage:
    return message(BODY, {"wolverine-protocol-version": "1.0"}, message_id=id, subject="Shop.OrderPlaced")


def jms(id: str) -> AmqpAnnotatedMessage:
    return AmqpAnnotatedMessage(value_body=BODY, properties=AmqpMessageProperties(message_id=id, subject="OrderPlaced"))


def datacontract(id: str) -> AmqpAnnotatedMessage:
    element = b"@\x06string\x083http://schemas.microsoft.com/2003/10/Serialization/"
    text = b"\x9b" + len(BODY).to_bytes(2, "little") + BODY.encode()
    return message(element + text, message_id=id, subject="OrderPlaced")


def custom(id: str) -> AmqpAnnotatedMessage:
    return message(BODY, {"x-event-name": "OrderPlaced", "x-event-id": id})


PRODUCERS: list[Callable[[str], AmqpAnnotatedMessage]] = [
    plain,
    cloudevents_binary,
    cloudevents_structured,
    dapr,
    event_grid,
    nimbus,
    barewire,
    masstransit,
    nservicebus,
    rebus,
    wolverine,
    jms,
    datacontract,
    custom,
]


def send_all(client: ServiceBusClient) -> dict[str, str]:
    """Returns each producer's event id. The producer's name is the session, so `sprag events` shows it."""
    ids = {produce.__name__: str(uuid.uuid4()) for produce in PRODUCERS}
    with client.get_queue_sender("orders") as sender:
        for produce in PRODUCERS * 2:
            order = produce(ids[produce.__name__])
            order.properties.group_id = produce.__name__
            sender.send_messages(order)
    return ids


def connect(address: str) -> ServiceBusClient:
    key = "SharedAccessKeyName=RootManageSharedAccessKey;SharedAccessKey=SAS_KEY_VALUE"
    return ServiceBusClient.from_connection_string(f"Endpoint=sb://{address};{key};UseDevelopmentEmulator=true;")


if __name__ == "__main__":
    with connect(sys.argv[1] if len(sys.argv) > 1 else "127.0.0.1:5672") as client:
        print("sent twice:", ", ".join(send_all(client)))
