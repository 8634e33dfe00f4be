"""Rule 13: a job's connection never reopens, and its loss is transient."""

import itertools

from combinations import SELECTED
from events import catch, new_key, once, publish, sql, wait_at
from fixture import LIMIT, each_client
from relay import Observer, Relay
from services import ON_POSTGRESQL, Row, Service, ServiceTestCase, create_database

PAID = [{"entity": "out", "type": "Paid"}]


class Tripwire:
    """Makes a `Relay` end a connection in place of one request, or of the response to it."""

    def __init__(self) -> None:
        self.arm(None, loses_response=False)

    def arm(self, request: int | None, loses_response: bool) -> None:
        """Requests count from 1, over all connections."""
        self.remaining, self.loses_response, self.has_tripped = request, loses_response, False

    def observe(self) -> tuple[Observer, Observer]:
        is_doomed = False

        def observe_request(data: bytes) -> None:
            nonlocal is_doomed
            if self.remaining:
                self.remaining -= 1
                is_doomed |= self.remaining == 0
            if not self.loses_response:
                trip(data)

        def trip(_: bytes) -> None:
            if is_doomed:
                self.has_tripped = True
                raise ConnectionAbortedError

        return observe_request, trip


class LostConnections(ServiceTestCase):
    combinations = ON_POSTGRESQL

    @each_client
    def test_a_backend_that_is_terminated_between_any_two_statements_is_transient(self, service: Service) -> None:
        for position, is_caught, join in itertools.product(range(4), (False, True), (False, True)):
            case = f"{position=}, {is_caught=}, {join=}"
            rows, gate, key = [Row(service.database) for _ in range(3)], self.new_gate(), new_key()
            steps = [catch(row.insert) if is_caught else row.insert for row in rows]
            steps.insert(position, wait_at(gate))
            job = once(*steps, publish("Paid"), join=join)
            held = service.run_in_background(catch(job) if is_caught else job, spragkey=key)
            gate.await_run()
            ended = service.database.column(
                f"SELECT pg_terminate_backend(pid, {LIMIT * 1000}) FROM pg_stat_activity"
                " WHERE datname = current_database() AND state = 'idle in transaction'"
            )
            self.assertEqual(ended, [True], case)
            gate.open()
            result = held.finish()
            self.assertEqual(result["result"], "transient", (case, result))
            self.assertEqual(([row.count for row in rows], service.read_outcomes(key)), ([0, 0, 0], []), case)
            self.assert_result(service.run(job, spragkey=key), "done", publish=PAID, repeat=None)
            self.assertEqual([row.count for row in rows], [1, 1, 1], case)

    @each_client
    def test_a_job_commits_once_whichever_request_or_response_is_lost(self, shared: Service) -> None:
        """This also reaches the library's own statements, and the commit."""
        database, tripwire = create_database("postgresql"), Tripwire()
        url = database.url_through(Relay(database.server.port, tripwire.observe).port)
        service = self.new_service(shared.combination, database, DATABASE_URL=url)
        # Only a process's first job purges, and would have more requests than the others.
        self.assert_result(service.run(once()), "done")
        for loses_response in (False, True):
            for request in itertools.count(1):
                rows, key = [Row(database), Row(database)], new_key()
                job = once(*(catch(row.insert) for row in rows), publish("Paid"))
                tripwire.arm(request, loses_response)
                result = service.run(job, spragkey=key)
                has_tripped, case = tripwire.has_tripped, (f"{request=}, {loses_response=}", result)
                tripwire.arm(None, loses_response)
                self.assertIn(result["result"], ("done", "transient"), case)
                markers = len(service.read_outcomes(key))
                self.assertEqual([row.count for row in rows], [markers, markers], case)
                self.assertTrue(markers or result["result"] == "transient", case)
                self.assert_result(service.run(job, spragkey=key), "done", publish=PAID)
                self.assertEqual([row.count for row in rows], [1, 1], case)
                if not has_tripped:
                    break
            # At least BEGIN, the marker, two statements, the outcome and COMMIT.
            self.assertGreater(request, 5)


class AutomaticRollbacks(ServiceTestCase):
    """After some errors, SQLite rolls the transaction back, and would commit each later statement by itself."""

    combinations = [it for it in SELECTED if it.database == "sqlite"]

    @each_client
    def test_nothing_commits_after_a_caught_rollback(self, service: Service) -> None:
        for join, is_caught in itertools.product((False, True), repeat=2):
            case, row, key = f"{join=}, {is_caught=}", Row(service.database), new_key()
            insert = sql(f"INSERT OR ROLLBACK INTO uniques VALUES ('{key}')")
            # Python's sqlite3 begins a new transaction for a plain INSERT, but not for this one.
            prefixed = sql(f"WITH unused AS (SELECT 1) {row.insert['statement']}")
            later = [catch(it) if is_caught else it for it in (prefixed, row.insert, insert)]
            result = service.run(once(row.insert, insert, catch(insert), *later, join=join), spragkey=key)
            uniques = service.database.column("SELECT name FROM uniques WHERE name = ?", key)
            self.assertEqual((row.count, uniques, service.read_outcomes(key)), (0, [], []), case)
            self.assertEqual(result["result"], "failed", (case, result))
            # A job that does not catch the refusal may fail with its driver's error.
            self.assertIn(result["kind"], ["once-aborted"] if is_caught else ["once-aborted", "exception"], result)
            self.assertEqual(
                (service.run(once(row.insert, join=join), spragkey=key), row.count), ({"result": "done"}, 1)
            )
