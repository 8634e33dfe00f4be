"""Rule 1: only the job's own result answers a caller. A library marks every other result with its `cause`."""

from events import new_key, once, publish, reply, throw
from fake_host import FakeHost
from fixture import each_client
from services import Library, LibraryTestCase, Row, Service, ServiceTestCase

ERRORS = {"error": "failed", "failed": "failed", "transient": "transient", "dead-letter": "dead-letter"}


class Answers(ServiceTestCase):
    @each_client
    def test_the_jobs_own_error_has_no_cause(self, service: Service) -> None:
        for error, result in ERRORS.items():
            self.assert_result(service.run(throw(error, kind="card")), result, cause=None, repeat=None)

    @each_client
    def test_an_error_after_the_commit_is_no_answer(self, service: Service) -> None:
        for error, result in ERRORS.items():
            row, key = Row(service.database), new_key()
            # The first run commits the marker, and the second finds it.
            for repeat in (None, True):
                actual = service.run(once(row.insert), throw(error, kind="card"), spragkey=key)
                self.assert_result(actual, result, cause="after-commit", repeat=repeat)
            self.assertEqual(row.count, 1)


class RefusedResults(LibraryTestCase):
    @each_client
    def test_a_result_over_a_limit_is_refused_by_the_library(self, library: Library) -> None:
        worker = self.start_worker(library, FakeHost(max_result_bytes=20_000, max_messages=3))
        timer = {"op": "set_timer", "name": "survey", "delay_ms": 1000, "type": "SendSurvey"}
        three = [reply("A"), publish("B"), timer]
        self.assert_result(worker.run(*three), "done", cause=None)
        self.assert_result(worker.run(*three, publish("C")), "failed", cause="refused")
        self.assert_result(worker.run(reply("A", json="x" * 19_000)), "done", cause=None)
        # The limit counts bytes, and not characters.
        for text in ("x" * 20_000, "€" * 7000):
            self.assert_result(worker.run(reply("A", json=text)), "failed", cause="refused")
        self.assertEqual(len(worker.host.connections), 1)

    @each_client
    def test_an_error_with_a_long_text_stays_within_the_limit(self, library: Library) -> None:
        worker = self.start_worker(library, FakeHost(max_result_bytes=100_000))
        result = worker.run(throw("error", "x" * 200_000))
        self.assert_result(result, "failed")
        self.assertLess(len(result["text"]) + len(result.get("stack", "")), 100_000)
