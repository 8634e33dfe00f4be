"""Handlers, payloads and effects, through the entry for unit tests."""

import subprocess
import sys
import unittest
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from enum import Enum
from typing import Any, Literal

import pydantic
from sprag_client import Message
from sprag_client.service import Delivery, Service


class Currency(Enum):
    EUR = "EUR"


@dataclass
class Line:
    amount: Decimal
    parts: list["Line"] = field(default_factory=list)


@dataclass
class Order:
    id: int
    lines: list[Line]
    currency: Currency = Currency.EUR
    state: Literal["open", "paid"] = "open"
    due: datetime | None = None


class Payment(pydantic.BaseModel):
    amount: Decimal


def invoke(handler: Any, body: object = None, payload: Any = None) -> dict[str, Any]:
    service = Service()
    service.on("Test", payload=payload)(handler)
    return service.invoke(Message("Test", body))


def echo(payload: object, delivery: Delivery) -> None:
    delivery.reply("Echoed", json=payload)


class Registration(unittest.TestCase):
    def test_sender_does_not_import_the_service(self) -> None:
        check = "import sys, sprag_client; print('sprag_client.service' in sys.modules)"
        self.assertEqual(subprocess.check_output([sys.executable, "-c", check], text=True), "False\n")

    def test_star_gets_the_other_types(self) -> None:
        service = Service()
        service.on("*")(lambda delivery: delivery.reply("Other"))
        service.on("A", "B")(lambda delivery: delivery.reply("Known"))
        replies = [service.invoke(Message(type))["reply"]["type"] for type in "ABC"]
        self.assertEqual(replies, ["Known", "Known", "Other"])

    def test_mistakes_fail_at_registration(self) -> None:
        def generator(delivery: Delivery) -> Any:
            yield

        service = Service()
        service.on("A")(print)
        self.assertRaisesRegex(ValueError, "already has a handler", service.on("A"), print)
        self.assertRaisesRegex(TypeError, "generator", service.on("B"), generator)
        self.assertRaisesRegex(TypeError, "must be a str", service.on, print)
        self.assertRaisesRegex(TypeError, "cannot read set", service.on, "C", payload=set[int])

    def test_invoke_passes_the_message_on(self) -> None:
        service, seen = Service(), []
        service.on("A")(seen.append)
        result = service.invoke(Message("A", "é", id="m", session="s", headers={"n": 2**63}), attempt=3)
        self.assertEqual(result, {"result": "done"})
        (it,) = seen
        self.assertEqual((it.id, it.session, it.text, it.attempt, it.properties), ("m", "s", "é", 3, {"n": 2**63}))
        self.assertRaisesRegex(RuntimeError, "has returned", it.reply, "Late")

    def test_awaitable_of_a_plain_function_is_awaited(self) -> None:
        async def handle(delivery: Delivery) -> None:
            delivery.reply("Ran")

        self.assertEqual(invoke(lambda delivery: handle(delivery))["reply"], {"type": "Ran"})


class Payloads(unittest.TestCase):
    def test_dataclass(self) -> None:
        seen = []
        body = b"""{"id": 820982911946154508, "unknown": 1, "due": "2027-01-04T09:30:00Z",
            "lines": [{"amount": 0.1234567890123456789, "parts": [{"amount": "19.90"}]}]}"""
        self.assertEqual(invoke(lambda order, _: seen.append(order), body, Order), {"result": "done"})
        lines = [Line(Decimal("0.1234567890123456789"), [Line(Decimal("19.90"))])]
        self.assertEqual(seen, [Order(820982911946154508, lines, due=datetime(2027, 1, 4, 9, 30, tzinfo=UTC))])

    def test_pydantic_keeps_digits(self) -> None:
        result = invoke(echo, b'{"amount": 0.1234567890123456789}', Payment)
        self.assertEqual(result["reply"]["data"], {"amount": "0.1234567890123456789"})

    def test_function(self) -> None:
        self.assertEqual(invoke(echo, {"n": 2}, lambda value: Line(value["n"]))["reply"]["data"]["amount"], 2)

    def test_misfit_is_a_dead_letter(self) -> None:
        order = {"id": 1, "lines": []}
        cases = [
            (Order, [], "payload must be an object"),
            (Order, {"id": 1}, "payload.lines is missing"),
            (Order, order | {"id": "1"}, "payload.id must be int"),
            (Order, order | {"id": True}, "payload.id must be int"),
            (Order, order | {"lines": [{"amount": "NaN"}]}, "payload.lines[0].amount must be Decimal"),
            (Order, order | {"currency": "USD"}, "payload.currency must be Currency"),
            (Order, order | {"state": "lost"}, "payload.state must be one of"),
            (Order, order | {"due": "soon"}, "payload.due must be datetime"),
            (Order, None, "as JSON"),
            (Order, b"NaN", "as JSON"),
            (Order, b"[" * 100_000, "as JSON"),
            (Payment, {}, "Field required"),
            (lambda value: value["n"], {}, "'n'"),
        ]
        for payload, body, text in cases:
            with self.subTest(text):
                result = invoke(echo, body, payload)
                self.assertEqual((result["result"], result["reason"]), ("dead-letter", "bad-body"))
                self.assertIn(text, result["text"])


class Effects(unittest.TestCase):
    def test_bad_effect_raises_when_it_is_added(self) -> None:
        def handle(delivery: Delivery) -> None:
            for options in (
                {"json": float("nan")},
                {"json": object()},
                {"json": 1, "body": "1"},
                {"body": {}},
                {"body": "\ud800"},
                {"at": datetime(2030, 1, 1)},
                {"session": 7},
                {"sesion": "s"},
                {"properties": {"a": []}},
            ):
                with self.subTest(options):
                    self.assertRaises((TypeError, ValueError), delivery.publish, "out", "A", **options)
            self.assertRaises(ValueError, delivery.publish, "", "A")
            self.assertRaises(TypeError, delivery.set_timer, "t", 5, "A")
            self.assertRaises(ValueError, delivery.set_timer, "t", timedelta(days=3651), "A")

        self.assertEqual(invoke(handle), {"result": "done"})

    def test_delay_becomes_a_time(self) -> None:
        before = datetime.now(UTC) - timedelta(milliseconds=1)
        result = invoke(lambda delivery: delivery.publish("out", "A", at=timedelta(hours=1)))
        self.assertTrue(before <= datetime.fromisoformat(result["publish"][0]["at"]) - timedelta(hours=1))
        self.assertTrue(datetime.fromisoformat(result["publish"][0]["at"]) <= datetime.now(UTC) + timedelta(hours=1))
