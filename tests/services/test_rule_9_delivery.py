"""Rule 9: what commits is delivered. Rule 10: a repeat says that it is one."""

import base64

from events import RunCounter, Step, cancel_timer, catch, new_key, once, publish, reply, set_timer, throw
from fake_host import DESTINATIONS, LIMITS, FakeHost
from fixture import each_client
from services import Row, Service, ServiceTestCase

SMALL = {
    "entities": {"out": 1000, "archive": 1_000_000},
    "unchecked": ["bus:"],
    "timer_bytes": 500,
    "max_message_bytes": 2000,
    "max_total_bytes": 5000,
}


def text(size: int) -> dict[str, str]:
    return {"text": "x" * size}


class BeforeTheCommit(ServiceTestCase):
    def assert_commits(self, service: Service, *steps: Step, **attributes: str | None) -> None:
        row = Row(service.database)
        self.assert_result(service.run(once(row.insert, *steps), **attributes), "done")
        self.assertEqual(row.count, 1)

    def assert_refused(self, service: Service, named: str, *steps: Step, **attributes: str | None) -> None:
        """The error's text must match `named`."""
        row, key = Row(service.database), new_key()
        result = service.run(once(row.insert, *steps), spragkey=key, **attributes)
        self.assert_result(result, "failed", kind="once-refused", cause="refused")
        self.assertRegex(result["text"], named)
        self.assertEqual((row.count, service.read_outcomes(key)), (0, []))

    @each_client
    def test_a_misspelt_entity_rolls_back_and_the_corrected_job_pays_once(self, service: Service) -> None:
        for join in (False, True):
            row, key, misspelt = Row(service.database), new_key(), publish("Paid", "maill")
            inside, plain = once(row.insert, misspelt, join=join), once(row.insert, join=join)
            for steps in ([inside], [catch(inside), reply("Paid")], [misspelt, plain]):
                result = service.run(*steps, spragkey=key)
                self.assert_result(result, "failed", kind="once-refused", cause="refused", repeat=None)
                self.assertIn("maill", result["text"])
            self.assertEqual((row.count, service.read_outcomes(key)), (0, []))
            result = service.run(once(row.insert, publish("Paid"), join=join), spragkey=key)
            self.assert_result(result, "done", publish=[{"entity": "out", "type": "Paid"}], repeat=None)
            self.assertEqual(row.count, 1)

    @each_client
    def test_only_local_entities_of_a_listed_endpoint_are_checked(self, service: Service) -> None:
        self.assert_commits(service, publish("Paid", "bus:anything"))
        self.assert_commits(service, publish("Paid", "anything"), spragendpoint="unlisted")
        for entity in ("Out", "outs", "bus", "other-bus:out", "constructor"):
            self.assert_refused(service, entity, publish("Paid", entity))

    @each_client
    def test_each_size_limit_rolls_back(self, shared: Service) -> None:
        service = self.new_service(shared.combination, host=FakeHost({"billing": SMALL}, max_messages=4))
        binary = [{"base64": base64.b64encode(bytes(size)).decode()} for size in (1000, 1001)]
        two_large = [publish("A", "archive", **text(2000))] * 2
        # The limit, the largest messages that fit it, and messages that are one byte larger.
        cases = [
            ("1,?000", [publish("A", **text(1000))], [publish("A", **text(1001))]),
            ("1,?000", [publish("A", text="€" * 333 + "x")], [publish("A", text="€" * 333 + "xx")]),
            ("1,?000", [publish("A", **binary[0])], [publish("A", **binary[1])]),
            ("1,?000", [publish("A", json="x" * 998)], [publish("A", json="x" * 999)]),
            ("1,?000", *([publish("A", properties={"a": "b"}, **text(size))] for size in (991, 992))),
            ("500", [set_timer("t", **text(500))], [set_timer("t", **text(501))]),
            ("2,?000", [reply("A", **text(2000))], [reply("A", **text(2001))]),
            ("2,?000", *([publish("A", "archive", **text(size))] for size in (2000, 2001))),
            ("2,?000", *([publish("A", "bus:out", **text(size))] for size in (2000, 2001))),
            ("5,?000", *([*two_large, reply("A", **text(size))] for size in (1000, 1001))),
            (r"\b4\b", [publish("A")] * 4, [publish("A")] * 5),
        ]
        for limit, fitting, excessive in cases:
            self.assert_commits(service, *fitting)
            self.assert_refused(service, limit, *excessive)

    @each_client
    def test_an_id_or_a_property_that_the_host_refuses_rolls_back(self, shared: Service) -> None:
        rules = DESTINATIONS["billing"] | {"reserved_properties": ["RetryCount"]}
        service = self.new_service(shared.combination, host=FakeHost({"billing": rules}))
        for name, limit in (("id", 512), ("session", 128), ("correlation_id", 128), ("content_type", 128)):
            self.assert_commits(service, publish("A", **{name: "\N{PACKAGE}" * (limit // 2)}))
            for bad in ("\N{PACKAGE}" * (limit // 2) + "x", " ", "two\nlines"):
                self.assert_refused(service, name, publish("A", **{name: bad}))
        self.assert_refused(service, "name", set_timer("t" * 129))
        self.assert_refused(service, "256", publish("A", properties={"x" * 257: 1}))
        reserved = publish("A", properties={"RetryCount": 1})
        self.assert_refused(service, "RetryCount", reserved)
        self.assert_commits(service, reserved, spragproperties='{"RetryCount":1}')

    @each_client
    def test_a_missing_session_or_namespace_rolls_back(self, shared: Service) -> None:
        rules = DESTINATIONS["billing"] | {"needs_session": ["billing"], "needs_namespace": True}
        service = self.new_service(shared.combination, host=FakeHost({"billing": rules}))
        for step in (publish("Shop.A", "billing"), set_timer("t")):
            self.assert_refused(service, "session", step, spragsession=None)
            self.assert_commits(service, step)
        harmless = [publish("Shop.A", "billing", session="s"), publish("Shop.A"), cancel_timer("t"), reply("A")]
        self.assert_commits(service, *harmless, spragsession=None)
        self.assert_refused(service, "namespace", publish("A"))

    @each_client
    def test_the_latest_welcome_decides(self, shared: Service) -> None:
        service = self.new_service(shared.combination, host=FakeHost(lease_ms=300, max_result_bytes=20_000))
        self.assert_refused(service, "20,?000", publish("A", **text(20_000)))
        self.assert_refused(service, "mail", publish("A", "mail"))
        service.host.change_destinations({"billing": {"entities": {"mail": 1000}, "unchecked": []} | LIMITS})
        # A `welcome` without destinations leaves them as they are.
        service.host.connection.await_hello()
        self.assert_commits(service, publish("A", "mail"), set_timer("t", **text(2000)))
        self.assert_refused(service, "out", publish("A", "out"))
        service.host.change_destinations({"billing": DESTINATIONS["billing"] | {"unchecked": [""]}})
        self.assert_commits(service, publish("A", "anything"))


class AfterTheCommit(ServiceTestCase):
    @each_client
    def test_a_discard_or_even_a_caught_message_or_timer_fails_the_event(self, service: Service) -> None:
        effects = [publish("Late"), set_timer("reminder"), cancel_timer("reminder")]
        for join in (False, True):
            for late in [*effects, *map(catch, effects), throw("discard")]:
                row, key = Row(service.database), new_key()
                job = once(row.insert, publish("Paid"), join=join)
                for repeat in (None, True):
                    result = service.run(job, late, spragkey=key)
                    self.assert_result(result, "failed", kind="after-once", cause="after-commit", repeat=repeat)
                result = service.run(job, spragkey=key)
                self.assert_result(result, "done", publish=[{"entity": "out", "type": "Paid"}], repeat=True)
                self.assertEqual(row.count, 1)

    @each_client
    def test_a_discard_that_the_handler_catches_has_no_effect(self, service: Service) -> None:
        """A discard is an exception, which the library sees only if it leaves the handler or the job."""
        for join in (False, True):
            row, key = Row(service.database), new_key()
            for repeat in (None, True):
                result = service.run(
                    once(row.insert, publish("Paid"), join=join), catch(throw("discard")), spragkey=key
                )
                self.assert_result(result, "done", publish=[{"entity": "out", "type": "Paid"}], repeat=repeat)
            self.assertEqual(row.count, 1)

    @each_client
    def test_the_error_shows_the_refused_messages_and_the_remedy(self, service: Service) -> None:
        small, large = publish("OrderPaid", "billing", json={"order": 4711}), publish("Scanned", **text(100_000))
        shown = service.run(once(), catch(small), catch(large))["text"]
        for part in ("billing", "OrderPaid", "4711", "Scanned", "xxxxxxxx", "inside", "resubmi"):
            self.assertIn(part, shown)
        self.assertLess(len(shown), 10_000)

    @each_client
    def test_a_reply_and_a_handoff_stay_allowed(self, service: Service) -> None:
        for join in (False, True):
            key, handoff = new_key(), {"op": "handoff", "reason": "approval"}
            for repeat in (None, True):
                result = service.run(once(join=join), reply("Receipt"), handoff, spragkey=key)
                self.assert_result(result, "handoff", reason="approval", reply={"type": "Receipt"}, repeat=repeat)

    @each_client
    def test_nothing_is_refused_after_a_rollback(self, service: Service) -> None:
        for join in (False, True):
            runs, rolled_back = RunCounter(), catch(once(throw("failed", kind="card"), join=join))
            result = service.run(rolled_back, publish("Declined"), set_timer("a"), cancel_timer("b"), runs.step)
            self.assert_result(result, "failed", kind="card", cause=None)
            self.assertEqual(runs.count, 1)
