"""Rule 3: a time limit cancels the job, and never ends it or the process."""

from events import AWAIT_CANCEL, catch, reply, throw, wait_at
from fixture import each_client, until
from services import Library, LibraryTestCase

# Long enough for a job to start. A library may fail a job without starting it once its time has passed.
TIME_MS = 500


class TimeLimit(LibraryTestCase):
    @each_client
    def test_after_the_cancellation_an_error_is_a_timeout_and_a_success_counts(self, library: Library) -> None:
        host = self.start_worker(library, CONCURRENCY=8).host
        errors = [host.start(AWAIT_CANCEL, time_ms=TIME_MS)]
        for error in ("error", "transient", "dead-letter"):
            errors.append(host.start(catch(AWAIT_CANCEL), throw(error, kind="card"), time_ms=TIME_MS))
        success = host.start(catch(AWAIT_CANCEL), reply("Late"), time_ms=TIME_MS)
        for job in errors:
            result = job.finish()
            self.assertEqual(result.get("cause"), "timeout", result)
            self.assertIn(result["result"], ("failed", "transient", "dead-letter"))
        result = success.finish()
        self.assert_result(result, "done", cause=None)
        self.assertEqual(result["reply"]["type"], "Late")

    @each_client
    def test_a_job_is_not_cancelled_before_its_own_limit(self, library: Library) -> None:
        host = self.start_worker(library, CONCURRENCY=2).host
        # This does not fit into the 32 bits of some timers.
        patient = host.start(AWAIT_CANCEL, time_ms=2**32 + 1)
        self.assertEqual(host.start(AWAIT_CANCEL, time_ms=TIME_MS).finish().get("cause"), "timeout")
        self.assertIn(patient.id, host.connection.await_hello()["jobs"])
        self.assertEqual(patient.frames, [])

    @each_client
    def test_a_cancelled_job_keeps_its_slot_and_is_healthy_at_first(self, library: Library) -> None:
        worker, gate = self.start_worker(library), self.new_gate()
        until(lambda: worker.health == "healthy")
        job = worker.host.start(catch(AWAIT_CANCEL), wait_at(gate), time_ms=TIME_MS)
        gate.await_run()
        self.assertEqual(worker.host.connection.await_hello()["jobs"], [job.id])
        self.assert_result(worker.run(), "wait")
        self.assertEqual((job.frames, worker.health), ([], "healthy"))
        gate.open()
        self.assertEqual(job.finish(), {"result": "done"})

    @each_client
    def test_a_job_that_ignores_its_cancellation_makes_the_worker_unhealthy(self, library: Library) -> None:
        worker, gate = self.start_worker(library, CONCURRENCY=2, UNHEALTHY_MS=100), self.new_gate()
        until(lambda: worker.health == "healthy")
        job = worker.host.start(catch(AWAIT_CANCEL), wait_at(gate), time_ms=TIME_MS)
        gate.await_run()
        until(lambda: worker.health == "unhealthy")
        self.assertEqual(worker.host.connection.await_hello()["jobs"], [job.id])
        self.assertEqual(worker.run(), {"result": "done"})
        gate.open()
        self.assertEqual(job.finish(), {"result": "done"})
        until(lambda: worker.health == "healthy")
