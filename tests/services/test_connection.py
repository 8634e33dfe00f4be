"""How a worker connects and reconnects. The numbered rules are in the files `test_rule_*`."""

from events import encode_script, new_name, reply
from fake_host import FakeHost
from fixture import each_client, until
from services import FAKE_TOKEN, Library, LibraryTestCase


class Connections(LibraryTestCase):
    @each_client
    def test_the_first_frame_introduces_the_worker(self, library: Library) -> None:
        host, ids = FakeHost(), set()
        for count in (1, 2):
            self.start_worker(library, host, CONCURRENCY=7)
            until(lambda count=count: len({it.frames[0]["worker"] for it in host.connections}) == count)
            hello = host.connections[-1].frames[0]
            expected = {"frame": "hello", "protocol": 1, "connection": 1, "concurrency": 7, "jobs": []}
            self.assertEqual({name: hello[name] for name in expected}, expected)
            self.assertEqual(hello.keys() - {"name", *expected}, {"worker", "types"})
            self.assertCountEqual(hello["types"], ["Echo", "Forward", "Script"])
            self.assertRegex(hello["worker"], r"\A[A-Za-z0-9_-]{1,64}\Z")
            ids.add(hello["worker"])
        self.assertEqual(len(ids), 2)
        request = host.requests[0]
        self.assertEqual(request.path, "/api/services/billing")
        self.assertEqual(request.headers["Authorization"], f"Bearer {FAKE_TOKEN}")

    @each_client
    def test_a_worker_reconnects_after_every_close_with_a_higher_number(self, library: Library) -> None:
        worker = self.start_worker(library)
        for code in (1001, 1008, 1009):
            earlier = worker.host.connection
            earlier.websocket.close(code, "a reason")
            before, after = earlier.frames[0], worker.host.await_connection_after(earlier).frames[0]
            self.assertEqual(after["worker"], before["worker"])
            self.assertGreater(after["connection"], before["connection"])
        self.assertEqual(worker.run(), {"result": "done"})

    @each_client
    def test_a_refused_worker_logs_the_cause_once_and_keeps_trying(self, library: Library) -> None:
        worker, detail = self.start_worker(library), f"the token {new_name()} has been revoked"
        host = worker.host
        until(lambda: worker.health == "healthy")
        host.refusal = (401, detail)
        attempts = len(host.requests)
        host.connection.websocket.close(1008, "the token has ended")
        until(lambda: len(host.requests) >= attempts + 3 and worker.health == "unhealthy")
        host.refusal = None
        self.assertEqual(worker.run(), {"result": "done"})
        until(lambda: worker.health == "healthy")
        self.assertEqual(worker.log.read_text().count(detail), 1, worker.lines)
        self.assertNotIn(FAKE_TOKEN, worker.log.read_text())

    @each_client
    def test_a_run_frame_may_arrive_slowly(self, library: Library) -> None:
        host, text = self.start_worker(library).host, "x" * 200_000
        # This is longer than the 5 s for which a worker waits for a welcome.
        job = host.start_slowly(encode_script(reply("Large", json=text)), seconds=7)
        self.assert_result(job.finish(), "done")
        self.assertEqual(len(host.connections), 1)

    @each_client
    def test_unknown_members_and_an_unknown_done_are_ignored(self, library: Library) -> None:
        future = {"future": {"event": {"data": [1]}, "run": "other"}}
        worker = self.start_worker(library, FakeHost(**future))
        worker.host.connection.send({"frame": "done", "run": "unknown"} | future)
        self.assertEqual(worker.send(encode_script(), run='"é\\ ' * 40, **future), {"result": "done"})
        self.assertEqual(len(worker.host.connections), 1)
