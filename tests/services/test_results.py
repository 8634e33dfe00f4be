"""How a handler's effects and errors appear in its result."""

import base64
from datetime import UTC, datetime
from typing import Any

from events import catch, publish, reply, throw
from fixture import ODD, each_client
from services import Service, ServiceTestCase

AT_MS = 1799055000125
AT = datetime(2027, 1, 4, 9, 30, 0, 125000, UTC)


def normalize(message: dict[str, Any]) -> dict[str, Any]:
    """Removes the differences that the protocol allows: the form of a body that is not JSON, and absent members."""
    message = {name: value for name, value in message.items() if value not in (None, {}) or name == "data"}
    if "text" in message:
        message["bytes"] = message.pop("text").encode()
    if "data_base64" in message:
        message["bytes"] = base64.b64decode(message.pop("data_base64"))
    if "at" in message:
        message["at"] = datetime.fromisoformat(message["at"])
    return message


class Results(ServiceTestCase):
    def assert_messages(self, actual: list[dict[str, Any]], *expected: dict[str, Any]) -> None:
        actual = [normalize(message) for message in actual]
        for message, wanted in zip(actual, expected, strict=False):
            # A library may name the default content type.
            if "content_type" not in wanted:
                message.pop("content_type", None)
        self.assertEqual(actual, list(expected))

    @each_client
    def test_a_plain_success_has_no_other_member(self, service: Service) -> None:
        self.assertEqual(service.run(), {"result": "done"})

    @each_client
    def test_published_messages_keep_their_order_and_bodies(self, service: Service) -> None:
        value = {"invoice": 820982911946154508, "name": ODD}
        steps = [publish("A", json=value), publish("B", text=ODD), publish("C", base64="AP8="), publish("D")]
        self.assert_messages(
            service.run(*steps)["publish"],
            {"entity": "out", "type": "A", "data": value},
            {"entity": "out", "type": "B", "bytes": ODD.encode()},
            {"entity": "out", "type": "C", "bytes": b"\0\xff"},
            {"entity": "out", "type": "D"},
        )

    @each_client
    def test_a_published_message_keeps_its_options(self, service: Service) -> None:
        options = {"id": "m-1", "session": ODD, "correlation_id": "c-1", "content_type": "text/csv", "reply_to": "back"}
        options |= {"properties": {"tenant": "acme", "count": 7, "rush": True, "none": None}}
        result = service.run(publish("A", "mail", text="a,b", at_ms=AT_MS, **options))
        self.assert_messages(result["publish"], {"entity": "mail", "type": "A", "bytes": b"a,b", "at": AT} | options)

    @each_client
    def test_a_reply(self, service: Service) -> None:
        result = service.run(reply("Receipt", json={"number": 41}))
        self.assertEqual(result.keys(), {"result", "reply"})
        self.assert_messages([result["reply"]], {"type": "Receipt", "data": {"number": 41}})

    @each_client
    def test_a_second_reply_is_an_error(self, service: Service) -> None:
        self.assert_result(service.run(reply("First"), reply("Second")), "failed")
        self.assertEqual(service.run(reply("First"), catch(reply("Second")))["reply"]["type"], "First")

    @each_client
    def test_timers(self, service: Service) -> None:
        survey = {"name": "survey", "delay_ms": 40 * 86_400_000, "type": "SendSurvey"}
        result = service.run({"op": "cancel_timer", "name": "reminder"}, {"op": "set_timer", "json": [1]} | survey)
        self.assert_messages(result["timers"], {"name": "reminder", "cancel": True}, survey | {"data": [1]})

    @each_client
    def test_a_handoff_keeps_the_other_effects(self, service: Service) -> None:
        handoff = {"op": "handoff", "reason": "approval", "external_id": "t-9", "expected_by_ms": AT_MS}
        result = service.run(publish("Asked"), handoff)
        self.assert_result(result, "handoff", reason="approval", external_id="t-9")
        self.assertEqual(datetime.fromisoformat(result["expected_by"]), AT)
        self.assert_messages(result["publish"], {"entity": "out", "type": "Asked"})
        self.assertEqual(service.run({"op": "handoff", "reason": "a"}), {"result": "handoff", "reason": "a"})

    @each_client
    def test_an_ordinary_exception_fails_with_its_stack(self, service: Service) -> None:
        result = service.run(publish("Lost"), reply("Lost"), throw("error", ODD))
        self.assert_result(result, "failed", kind="exception")
        self.assertIn(ODD, result["text"])
        self.assertIn("\n", result["stack"].strip())

    @each_client
    def test_the_errors_of_the_library_choose_the_result(self, service: Service) -> None:
        result = service.run(publish("Lost"), throw("failed", ODD, kind="card", retry_after_ms=1500))
        self.assert_result(result, "failed", kind="card", text=ODD, retry_after_ms=1500)
        result = service.run(publish("Lost"), throw("transient", ODD, retry_after_ms=2500))
        self.assert_result(result, "transient", text=ODD, retry_after_ms=2500)
        self.assert_result(service.run(throw("transient")), "transient", retry_after_ms=None)
        result = service.run(publish("Lost"), throw("dead-letter", ODD, kind="no-customer"))
        self.assert_result(result, "dead-letter", reason="no-customer", text=ODD)
        self.assertEqual(service.run(publish("Lost"), throw("discard", ODD)), {"result": "discard", "reason": ODD})

    @each_client
    def test_a_caught_error_outside_once_changes_nothing(self, service: Service) -> None:
        self.assertEqual(service.run(catch(throw("failed", kind="card"))), {"result": "done"})
