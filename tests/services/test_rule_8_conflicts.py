"""Rule 8: a marker belongs to one message."""

import json

from events import RunCounter, catch, compute_digest, new_key, once, publish, reply
from fixture import each_client
from services import Row, Service, ServiceTestCase


class Conflicts(ServiceTestCase):
    @each_client
    def test_the_digest_begins_the_outcome_and_stays_out_of_the_result(self, service: Service) -> None:
        key = new_key()
        for repeat in (None, True):
            result = service.run(once(reply("Receipt"), publish("Paid")), spragkey=key)
            self.assert_result(result, "done", repeat=repeat)
            self.assertNotIn(compute_digest(key), json.dumps(result))
        # The statement `erase` relies on this exact text.
        self.assertRegex(service.read_outcomes(key)[0], f'^{{"digest":"{compute_digest(key)}",')

    @each_client
    def test_another_message_with_the_same_key_fails_and_learns_nothing(self, service: Service) -> None:
        row, runs, key = Row(service.database), RunCounter(), new_key()
        of_ada = once(row.insert, reply("AdasReceipt", text="ada@example.com"), publish("AdasMail"))
        first = service.run(of_ada, spragkey=key, spragsession="AdasSession")
        stored = service.read_outcomes(key)
        for join in (False, True):
            job = once(runs.step, row.insert, join=join)
            for steps in ([job], [catch(job), reply("Paid")], [catch(job), catch(publish("Paid"))]):
                result = service.run(*steps, spragkey=key, spragdigest=compute_digest("Bob"))
                self.assert_result(result, "failed", kind="once-conflict", cause="refused", repeat=None)
                self.assertNotRegex(json.dumps(result), "Adas|ada@")
                self.assertIn("--again", result["text"])
        self.assertEqual((runs.count, row.count, service.read_outcomes(key)), (0, 1, stored))
        self.assertEqual(service.run(of_ada, spragkey=key, spragsession="AdasSession"), first | {"repeat": True})

    @each_client
    def test_a_marker_without_a_digest_matches_every_message(self, service: Service) -> None:
        runs, key = RunCounter(), service.insert_marker('{"reply":{"type":"Receipt","data":{"digest":"of the job"}}}')
        for sender in ("Ada", "Bob"):
            result = service.run(once(runs.step), spragkey=key, spragdigest=compute_digest(sender))
            self.assert_result(result, "done", reply={"type": "Receipt", "data": {"digest": "of the job"}}, repeat=True)
        self.assertEqual(runs.count, 0)
