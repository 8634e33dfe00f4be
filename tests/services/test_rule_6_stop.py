"""Rule 6: a stop is graceful."""

from events import AWAIT_CANCEL, RunCounter, catch, throw, wait_at
from fake_host import Connection, FakeHost
from fixture import each_client, until
from services import Library, LibraryTestCase, Worker

NEVER_MS = 3_600_000


def begin_stop(worker: Worker) -> Connection:
    connection = worker.host.connection
    worker.process.terminate()
    until(lambda: connection.hellos[-1]["concurrency"] == 0)
    return connection


class Stop(LibraryTestCase):
    def await_close(self, worker: Worker, connection: Connection) -> int | None:
        worker.await_clean_exit()
        until(lambda: connection.is_closed)
        return connection.close_code

    @each_client
    def test_an_idle_worker_closes_normally(self, library: Library) -> None:
        worker = self.start_worker(library, FakeHost(), STOP_MS=NEVER_MS)
        self.assertEqual(worker.run(), {"result": "done"})
        self.assertEqual(self.await_close(worker, begin_stop(worker)), 1000)

    @each_client
    def test_an_idle_worker_stops_without_a_host(self, library: Library) -> None:
        host = FakeHost()
        host.refusal = (503, "the host is starting")
        worker = self.start_worker(library, host, STOP_MS=NEVER_MS)
        until(lambda: host.requests)
        worker.process.terminate()
        worker.await_clean_exit()

    @each_client
    def test_a_stopping_worker_takes_no_job_and_finishes_its_own(self, library: Library) -> None:
        worker, gate, runs = self.start_worker(library, CONCURRENCY=4, STOP_MS=NEVER_MS), self.new_gate(), RunCounter()
        success, error = worker.host.start(wait_at(gate)), worker.host.start(wait_at(gate), throw("error"))
        gate.await_run()
        gate.await_run()
        begin_stop(worker)
        self.assert_result(worker.run(runs.step), "wait")
        gate.open()
        self.assert_result(error.finish(), "failed", cause=None)
        success.await_frame()
        until(lambda: worker.host.connection.hellos[-1]["jobs"] == [success.id])

        # The stop lasts until the last result is done, even across a reconnection.
        connection = worker.host.reconnect()
        self.assertEqual(connection.frames[0]["concurrency"], 0)
        until(lambda: connection.results(success.id))
        self.assertIn(success.id, connection.await_hello()["jobs"])
        self.assertEqual(success.finish(), {"result": "done"})
        self.assertEqual((self.await_close(worker, connection), runs.count), (1000, 0))

    @each_client
    def test_after_the_stop_has_cancelled_a_job_its_error_waits_and_its_success_counts(self, library: Library) -> None:
        worker, runs = self.start_worker(library, CONCURRENCY=4, STOP_MS=100), RunCounter()
        cancelled = catch(runs.step, AWAIT_CANCEL)
        scripts = [[runs.step, AWAIT_CANCEL], [cancelled, throw("error")], [cancelled, throw("failed", kind="card")]]
        *errors, success = [worker.host.start(*script) for script in [*scripts, [cancelled]]]
        until(lambda: runs.count == 4)
        connection = begin_stop(worker)
        for job in errors:
            self.assert_result(job.finish(), "wait", cause=None)
        self.assertEqual(success.finish(), {"result": "done"})
        self.assertEqual(self.await_close(worker, connection), 1000)

    @each_client
    def test_a_stop_leaves_a_stuck_job_under_its_lease(self, library: Library) -> None:
        worker, started, gate = self.start_worker(library, STOP_MS=100), RunCounter(), self.new_gate()
        job = worker.host.start(catch(started.step, AWAIT_CANCEL), wait_at(gate))
        until(lambda: started.count)
        connection = begin_stop(worker)
        gate.await_run()
        # The code 1000 would let the host repeat the job at once, beside this run.
        self.assertNotEqual(self.await_close(worker, connection), 1000)
        self.assertEqual((job.frames, connection.hellos[-1]["jobs"]), ([], [job.id]))

    @each_client
    def test_a_stuck_job_keeps_its_lease_while_the_process_lives(self, library: Library) -> None:
        worker, started, gate = self.start_worker(library, STOP_MS=100, LINGER=1), RunCounter(), self.new_gate()
        job = worker.host.start(catch(started.step, AWAIT_CANCEL), wait_at(gate))
        until(lambda: started.count)
        connection = begin_stop(worker)
        until(lambda: "stopped" in worker.lines)
        self.assertEqual(connection.await_hello(5)["jobs"], [job.id])

        connection = worker.host.reconnect()
        self.assertEqual((connection.frames[0]["concurrency"], connection.frames[0]["jobs"]), (0, [job.id]))
        gate.open()
        self.assertEqual(job.finish(), {"result": "done"})
        until(lambda: connection.is_closed)
        self.assertEqual(connection.close_code, 1000)
