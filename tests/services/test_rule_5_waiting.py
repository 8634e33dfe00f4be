"""Rule 5: waiting is free. `test_fences` covers the wait for a locked marker."""

from events import RunCounter, encode_event, wait_at
from fixture import each_client
from services import Library, LibraryTestCase, Service, ServiceTestCase, Worker


def read_presented_type(worker: Worker, *types: str) -> str:
    return str(worker.send(encode_event("Echo", "{}", type=types[0]), types=types)["reply"]["data"]["type"])


class Concurrency(LibraryTestCase):
    def assert_concurrency(self, worker: Worker, concurrency: int) -> None:
        gate, runs = self.new_gate(), RunCounter()
        self.assertEqual(worker.host.connection.frames[0]["concurrency"], concurrency)
        jobs = [worker.host.start(wait_at(gate)) for _ in range(concurrency)]
        for _ in jobs:
            gate.await_run()
        self.assert_result(worker.run(runs.step), "wait")
        gate.open()
        for job in jobs:
            job.await_frame()
        # Results that wait for their `done` take no slots.
        self.assertEqual((worker.run(runs.step), runs.count), ({"result": "done"}, 1))

    @each_client
    def test_a_worker_runs_one_job_at_a_time_by_default(self, library: Library) -> None:
        self.assert_concurrency(self.start_worker(library), 1)

    @each_client
    def test_a_worker_runs_as_many_jobs_as_the_application_asks_for(self, library: Library) -> None:
        self.assert_concurrency(self.start_worker(library, CONCURRENCY=20), 20)


class Aliases(LibraryTestCase):
    @each_client
    def test_the_first_alias_with_a_handler_wins_and_a_wildcard_comes_last(self, library: Library) -> None:
        worker = self.start_worker(library, ECHO_TYPES="Paid,Shop.Paid,*")
        announced = worker.host.connection.frames[0]["types"]
        self.assertCountEqual(announced, ["Echo", "Forward", "Script", "Paid", "Shop.Paid", "*"])
        self.assertEqual(read_presented_type(worker, "Shop.Paid", "Paid"), "Shop.Paid")
        self.assertEqual(read_presented_type(worker, "Paid", "Shop.Paid"), "Paid")
        self.assertEqual(read_presented_type(worker, "Mail.Paid", "Paid", "Script"), "Paid")
        self.assertEqual(read_presented_type(worker, "Mail.Sent", "Sent"), "Mail.Sent")


class Types(ServiceTestCase):
    @each_client
    def test_a_type_without_a_handler_waits_and_is_named(self, service: Service) -> None:
        for name in ("Unknown", "echo", "sprag.untyped", "constructor", "__proto__"):
            result = service.send(encode_event(name, "{}"))
            self.assert_result(result, "wait", cause=None)
            self.assertIn(name, result["text"])
