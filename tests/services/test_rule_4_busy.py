"""Rule 4: a busy worker is not a dead one. Python's own tests cover a fork, and .NET's the thread pool's minimum."""

from events import reply
from fixture import each_client, until
from services import Library, LibraryTestCase


class Busy(LibraryTestCase):
    @each_client
    def test_a_worker_keeps_its_lease_while_jobs_block_its_threads_or_its_event_loop(self, library: Library) -> None:
        host, blocker = self.start_worker(library, CONCURRENCY=32).host, self.new_blocker()
        jobs = [host.start(blocker.step, reply("Released")) for _ in range(32)]
        ids = [job.id for job in jobs]
        until(lambda: len(host.connection.hellos[-1]["jobs"]) == len(jobs))
        self.assertCountEqual(host.connection.await_hello(5)["jobs"], ids)
        self.assertEqual(len(host.connections), 1)

        connection = host.reconnect()
        self.assertCountEqual(connection.frames[0]["jobs"], ids)
        connection.await_hello()
        self.assertFalse(any(job.frames for job in jobs))
        blocker.release()
        self.assertEqual([job.finish()["reply"]["type"] for job in jobs], ["Released"] * len(jobs))
