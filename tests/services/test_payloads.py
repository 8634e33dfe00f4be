"""What a handler sees of a message."""

import base64
import json
from decimal import Decimal
from typing import Any

from events import encode_event
from fixture import ODD, each_client
from services import Service, ServiceTestCase

JSON_TEXTS = [
    '{"invoice": 820982911946154508, "amount": 19.90}',
    '{ "b" : 1E+2,\n\t"a":[ -0, 0.10000000000000000000000001, 1e400 ], "b": null }',
    r'{"data":{"data":"}\"\\"},"text":"\u00e9\/é😀\ud83d\ude00\u0000","type":"Other"}',
    r'"a \"string\"\n"',
    "123456789012345678901234567890",
    "null",
    "false",
    "[]",
]


class Payloads(ServiceTestCase):
    def echo(self, service: Service, body: bytes) -> dict[str, Any]:
        result = service.send(body)
        self.assert_result(result, "done")
        self.assertEqual(result["reply"]["type"], "Echoed")
        return result["reply"]["data"]

    def assert_payload(self, service: Service, body: bytes, content_type: str | None, payload: bytes) -> None:
        echoed = self.echo(service, body)
        actual = (echoed["content_type"], base64.b64decode(echoed["body_base64"] or ""))
        self.assertEqual(actual, (content_type, payload))

    @each_client
    def test_attributes_reach_the_handler(self, service: Service) -> None:
        properties = {"tenant": ODD, "count": 7, "big": 820982911946154508, "rate": 1.5, "rush": True, "none": None}
        attributes = {"id": ODD, "spragendpoint": "mail", "spragsession": f" {ODD}\n", "correlationid": "order-1"}
        attributes |= {"spragattempt": 3, "spragdelivery": 5, "spragproperties": json.dumps(properties)}
        expected = {
            "id": ODD,
            "type": "Echo",
            "endpoint": "mail",
            "session": f" {ODD}\n",
            "attempt": 3,
            "delivery_count": 5,
            "correlation_id": "order-1",
            "content_type": "application/json",
            "properties": properties,
            "body_base64": "e30=",
        }
        self.assertEqual(self.echo(service, encode_event("Echo", "{}", **attributes)), expected)

    @each_client
    def test_optional_attributes_may_be_absent(self, service: Service) -> None:
        echoed = self.echo(service, encode_event("Echo", spragsession=None))
        self.assertEqual([echoed[name] for name in ("session", "correlation_id", "content_type")], [None] * 3)
        self.assertFalse(echoed["properties"])
        self.assertFalse(echoed["body_base64"])

    @each_client
    def test_unknown_attributes_are_ignored(self, service: Service) -> None:
        body = encode_event("Echo", "[1]", spragfuture='"data":2', nested={"data": [3]}, datax=4)
        self.assert_payload(service, body, "application/json", b"[1]")

    @each_client
    def test_json_keeps_its_text(self, service: Service) -> None:
        for content_type in ("application/json", "text/json", "application/vnd.a+json", "Application/JSON; v=1"):
            for text in JSON_TEXTS:
                body = encode_event("Echo", text, datacontenttype=content_type)
                self.assert_payload(service, body, content_type, text.encode())

    @each_client
    def test_the_messages_own_content_type_is_reported(self, service: Service) -> None:
        for content_type in ("application/vnd.a+json; v=2", "Order"):
            body = encode_event("Echo", '"text"', spragcontenttype=content_type)
            self.assert_payload(service, body, content_type, b'"text"')

    @each_client
    def test_data_may_precede_the_attributes(self, service: Service) -> None:
        body = b'{ "data" : ' + JSON_TEXTS[2].encode() + b" ,\n"
        body += encode_event("Echo", datacontenttype="application/json")[1:]
        self.assert_payload(service, body, "application/json", JSON_TEXTS[2].encode())

    @each_client
    def test_text_is_decoded_from_its_string(self, service: Service) -> None:
        for content_type in ("text/plain; charset=utf-8", "application/xml", "application/json-seq"):
            for text in (f' <a b="\\">{ODD}\0</a>\r\n', '{"a": 1}', "\ufeffmarked"):
                body = encode_event("Echo", json.dumps(text), datacontenttype=content_type)
                self.assert_payload(service, body, content_type, text.encode())

    @each_client
    def test_bytes_are_decoded_from_base64(self, service: Service) -> None:
        # The frame is just below `max_run_bytes`, and far above the default limits of WebSocket libraries.
        payload = bytes(range(256)) * 23_400
        content_type = "application/octet-stream"
        body = encode_event("Echo", data_base64=base64.b64encode(payload).decode(), datacontenttype=content_type)
        self.assert_payload(service, body, content_type, payload)

    @each_client
    def test_a_parsed_body_keeps_its_digits(self, service: Service) -> None:
        [message] = service.send(encode_event("Forward", JSON_TEXTS[0]))["publish"]
        self.assertEqual((message["entity"], message["type"]), ("out", "Forwarded"))
        self.assertEqual(message["data"], {"invoice": 820982911946154508, "amount": Decimal("19.90")})

    @each_client
    def test_parsing_invalid_json_is_a_dead_letter(self, service: Service) -> None:
        bodies = [encode_event("Forward"), encode_event("Forward", '"{a"', datacontenttype="text/plain")]
        for payload in (b'{"a":', b'"\xff"', b"NaN"):
            encoded = base64.b64encode(payload).decode()
            bodies.append(encode_event("Forward", data_base64=encoded, datacontenttype="application/json"))
        for body in bodies:
            result = service.send(body)
            self.assertEqual((result["result"], result.get("reason")), ("dead-letter", "bad-body"), (body, result))
