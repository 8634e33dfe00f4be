"""Rule 2: one run at a time. A worker tells the truth about its jobs, and keeps each result until `done`."""

import os
import signal
import time
from contextlib import suppress

from events import AWAIT_CANCEL, RunCounter, catch, encode_script, reply, throw, wait_at
from fake_host import Job
from fixture import each_client, until
from services import Library, LibraryTestCase
from websockets.exceptions import ConnectionClosed


class OneRun(LibraryTestCase):
    @each_client
    def test_a_job_is_listed_and_runs_once_until_it_has_ended_and_is_done(self, library: Library) -> None:
        host, gate = self.start_worker(library, CONCURRENCY=4).host, self.new_gate()
        job = host.start(wait_at(gate))
        gate.await_run()
        host.start(wait_at(gate), run=job.id)
        self.assertEqual(host.connection.await_hello()["jobs"], [job.id])
        gate.open()
        job.await_frame()
        host.start(wait_at(gate), run=job.id)
        self.assertEqual(host.connection.await_hello()["jobs"], [job.id])
        job.send_done()
        until(lambda: not host.connection.hellos[-1]["jobs"])
        self.assertEqual((len(job.frames), gate.arrivals.qsize()), (1, 0))

    @each_client
    def test_a_disconnected_worker_continues_its_jobs(self, library: Library) -> None:
        host = self.start_worker(library, CONCURRENCY=2).host
        first, second, passed = self.new_gate(), self.new_gate(), RunCounter()
        ending = host.start(wait_at(first), passed.step, reply("Late"))
        running = host.start(wait_at(second))
        first.await_run()
        second.await_run()
        earlier, attempts = host.connection, len(host.requests)
        host.refusal = (503, "the host is starting")
        earlier.cut()
        # Two attempts take longer than the lease.
        until(lambda: len(host.requests) >= attempts + 2)
        first.open()
        until(lambda: passed.count)
        host.refusal = None
        self.assertCountEqual(host.await_connection_after(earlier).frames[0]["jobs"], [ending.id, running.id])
        self.assertEqual(ending.finish()["reply"]["type"], "Late")
        second.open()
        self.assertEqual(running.finish(), {"result": "done"})

    @each_client
    def test_a_result_is_sent_after_each_first_welcome_until_it_is_done(self, library: Library) -> None:
        host, runs = self.start_worker(library).host, RunCounter()
        job = host.start(runs.step, reply("Kept"))
        frame = job.await_frame()
        for _ in range(2):
            connection = host.reconnect()
            self.assertEqual(connection.frames[0]["jobs"], [job.id])
            until(lambda connection=connection: connection.results(job.id))
            connection.await_hello()
            self.assertEqual(connection.results(job.id), [frame])
        job.send_done()
        until(lambda: not host.connection.hellos[-1]["jobs"])
        connection = host.reconnect()
        connection.await_hello()
        self.assertEqual((connection.frames[0]["jobs"], connection.results(job.id), runs.count), ([], [], 1))

    @each_client
    def test_a_worker_leaves_a_silent_connection_and_ignores_its_frames(self, library: Library) -> None:
        worker, gate, runs = self.start_worker(library, CONCURRENCY=2), self.new_gate(), RunCounter()
        host = worker.host
        job = host.start(wait_at(gate))
        gate.await_run()
        silent, host.answers_hellos = host.connection, False
        self.assertEqual(host.await_connection_after(silent).frames[0]["jobs"], [job.id])
        host.answers_hellos = True
        # Most workers have closed this connection by now.
        with suppress(ConnectionClosed):
            silent.send_run(encode_script(runs.step))
        self.assertEqual(host.connection.await_hello()["jobs"], [job.id])
        gate.open()
        self.assertEqual((job.finish(), runs.count), ({"result": "done"}, 0))

    @each_client
    def test_a_frozen_worker_starts_no_job_that_has_waited(self, library: Library) -> None:
        worker, runs = self.start_worker(library, CONCURRENCY=2), RunCounter()
        host, earlier = worker.host, worker.host.connection
        self.assertEqual(worker.run(), {"result": "done"})
        until(lambda: not earlier.await_hello()["jobs"])
        worker.process.send_signal(signal.SIGSTOP)
        os.waitpid(worker.process.pid, os.WUNTRACED)
        # The welcome is as old as the run, so it proves nothing about the lease.
        earlier.send(host.welcome)
        earlier.send_run(encode_script(runs.step))
        # The freeze outlasts the 5 s for which a frame may wait.
        time.sleep(5.5)
        worker.process.send_signal(signal.SIGCONT)
        until(lambda: runs.count or len(host.connections) > 1)
        self.assertEqual(runs.count, 0)
        self.assertEqual(host.connections[1].frames[0]["jobs"], [])
        self.assertEqual((worker.run(), runs.count), ({"result": "done"}, 0))

    @each_client
    def test_a_job_that_the_first_hello_omits_never_starts(self, library: Library) -> None:
        """The connection ends right behind the `run` frames, so that they race with the next `hello`."""
        worker, blocker = self.start_worker(library, CONCURRENCY=32), self.new_blocker()
        host, counters = worker.host, [RunCounter() for _ in range(16)]
        blocked = host.start(blocker.step)
        earlier = host.connection
        jobs = [Job(host, earlier.send_run(encode_script(counter.step))) for counter in counters]
        earlier.cut()
        listed = host.await_connection_after(earlier).frames[0]["jobs"]
        blocker.release()
        for job in [blocked, *jobs]:
            if job.id in listed:
                self.assertEqual(job.finish(), {"result": "done"})
        until(lambda: not host.connection.hellos[-1]["jobs"])
        self.assertEqual(worker.run(), {"result": "done"})
        self.assertEqual([it.count for it in counters], [int(job.id in listed) for job in jobs])

    @each_client
    def test_done_cancels_a_running_job_which_keeps_its_slot_until_it_ends(self, library: Library) -> None:
        worker = self.start_worker(library)
        for ending, result in (([], "done"), ([throw("error")], "wait")):
            started, gate = RunCounter(), self.new_gate()
            job = worker.host.start(catch(started.step, AWAIT_CANCEL), wait_at(gate), *ending)
            until(lambda started=started: started.count)
            job.send_done()
            gate.await_run()
            self.assertEqual(worker.host.connection.await_hello()["jobs"], [job.id])
            self.assert_result(worker.run(), "wait")
            gate.open()
            job.await_frame()
            self.assertIn(job.id, worker.host.connection.await_hello()["jobs"])
            self.assert_result(job.finish(), result, cause=None)
            until(lambda: not worker.host.connection.hellos[-1]["jobs"])
