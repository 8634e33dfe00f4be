"""The marker of `once`: a job commits once, and a repeat returns its effects."""

import json
from decimal import Decimal

from events import (
    RunCounter,
    catch,
    compute_digest,
    new_key,
    new_name,
    now_ms,
    once,
    publish,
    reply,
    sql,
    throw,
    wait_at,
)
from fixture import ODD, each_client
from services import ON_POSTGRESQL, Row, Service, ServiceTestCase, one_per_language

EFFECTS = [
    reply("Receipt", json={"invoice": 820982911946154508, "name": f"{ODD}\0'"}),
    publish("Text", text=ODD, id="m-1", session="s", at_ms=1799055000125, properties={"count": 7}),
    publish("Bytes", base64="AP8="),
    {"op": "cancel_timer", "name": "reminder"},
    {"op": "set_timer", "name": "survey", "delay_ms": 1000, "type": "SendSurvey", "json": [1]},
    {"op": "handoff", "reason": "approval", "external_id": "t-9", "expected_by_ms": 1799055000125},
]


class Markers(ServiceTestCase):
    @each_client
    def test_a_job_commits_with_its_marker(self, service: Service) -> None:
        for join in (False, True):
            row, key, dispatched = Row(service.database), new_key(), now_ms()
            attributes = {"spragkey": key, "spragsession": f"{key}{ODD}", "spragdispatched": str(dispatched)}
            self.assertEqual(service.run(once(row.insert, join=join), **attributes), {"result": "done"})
            self.assertEqual(row.count, 1)
            statement = "SELECT session, dispatched, outcome FROM sprag_markers WHERE marker = ?"
            [(session, stored, outcome)] = service.database.query(statement, key)
            self.assertEqual(
                (session, stored, outcome), (f"{key}{ODD}", dispatched, f'{{"digest":"{compute_digest(key)}"}}')
            )

    @each_client
    def test_a_repeat_returns_the_effects_without_running_the_job(self, service: Service) -> None:
        for join in (False, True):
            row, runs, key = Row(service.database), RunCounter(), new_key()
            first = service.run(once(runs.step, row.insert, *EFFECTS, join=join), spragkey=key)
            self.assertEqual(first, service.run(*EFFECTS))
            [outcome] = service.read_outcomes(key)
            self.assertEqual(json.loads(outcome).keys(), {"digest", "reply", "publish", "timers", "handoff"})
            repeated = service.run(once(runs.step, row.insert, join=join), spragkey=key, spragattempt=2)
            self.assertEqual(repeated, first | {"repeat": True})
            self.assertEqual((runs.count, row.count), (1, 1))

    @each_client
    def test_the_key_and_not_the_id_identifies_the_work(self, service: Service) -> None:
        row, attributes = Row(service.database), {"id": "same", "spragsession": new_name()}
        for _ in range(2):
            self.assert_result(service.run(once(row.insert), **attributes), "done")
        self.assertEqual(row.count, 2)

    @each_client
    def test_messages_before_the_job_and_a_reply_after_it_are_recomputed(self, service: Service) -> None:
        key = new_key()
        for run in "12":
            steps = [publish(f"Before{run}"), once(publish(f"Inside{run}")), reply(f"R{run}")]
            result = service.run(*steps, spragkey=key)
            self.assertEqual([it["type"] for it in result["publish"]], [f"Before{run}", "Inside1"])
            self.assertEqual(result["reply"]["type"], f"R{run}")
        self.assertEqual(json.loads(service.read_outcomes(key)[0]).keys(), {"digest", "publish"})

    @each_client
    def test_an_error_after_the_job_keeps_its_commit(self, service: Service) -> None:
        row, key = Row(service.database), new_key()
        job = once(row.insert, publish("Paid"))
        result = service.run(job, throw("error"), spragkey=key)
        self.assert_result(result, "failed", kind="exception", cause="after-commit")
        self.assertEqual(row.count, 1)
        self.assertEqual([it["type"] for it in service.run(job, spragkey=key)["publish"]], ["Paid"])
        self.assertEqual(row.count, 1)

    @each_client
    def test_a_stored_outcome_keeps_its_digits(self, service: Service) -> None:
        numbers = "[123456789012345678901234567890, 0.10000000000000000000000001, 19.90]"
        key = service.insert_marker(f'{{"reply": {{"type": "R", "data": {numbers}}}}}')
        data = service.run(once(), spragkey=key)["reply"]["data"]
        self.assertEqual(list(map(str, data)), list(map(str, json.loads(numbers, parse_float=Decimal))))

    @each_client
    def test_concurrent_copies_run_once(self, service: Service) -> None:
        for session in (new_name(), None):
            row, runs, attributes = (
                Row(service.database),
                RunCounter(),
                {"spragkey": new_key(), "spragsession": session},
            )
            job = [runs.step, row.insert]
            copies = [service.run_in_background(once(*job, reply(f"R{n}")), **attributes) for n in range(8)]
            results = [copy.finish() for copy in copies]
            # On a slow machine, a copy can reach the limit of its lock wait.
            self.assertLessEqual({result["result"] for result in results}, {"done", "wait"}, results)
            self.assertEqual(len({it["reply"]["type"] for it in results if it["result"] == "done"}), 1, results)
            self.assertEqual((runs.count, row.count), (1, 1))

    @each_client
    def test_a_lost_connection_to_the_host_does_not_abort_the_job(self, service: Service) -> None:
        row, gate, runs, key = Row(service.database), self.new_gate(), RunCounter(), new_key()
        step = once(wait_at(gate), runs.step, row.insert)
        job = service.run_in_background(step, spragkey=key)
        gate.await_run()
        service.host.reconnect()
        gate.open()
        self.assertEqual(job.finish(), {"result": "done"})
        self.assertEqual(service.run(step, spragkey=key), {"result": "done", "repeat": True})
        self.assertEqual((runs.count, row.count), (1, 1))


class AcrossLanguages(ServiceTestCase):
    combinations = one_per_language() if len(one_per_language()) > 1 else []

    def test_a_service_returns_the_outcome_that_another_has_stored(self) -> None:
        for writer in self.clients:
            key = new_key()
            first = writer.run(once(*EFFECTS), spragkey=key)
            self.assert_result(first, "handoff")
            [outcome] = writer.read_outcomes(key)
            for reader in self.clients:
                with self.subTest(writer=writer.name, reader=reader.name):
                    attributes = {"spragkey": reader.insert_marker(outcome), "spragdigest": compute_digest(key)}
                    result = reader.run(once(throw("error")), **attributes)
                    self.assertEqual(result, first | {"repeat": True})


class Errors(ServiceTestCase):
    @each_client
    def test_an_error_or_a_discard_rolls_back_even_if_it_is_caught(self, service: Service) -> None:
        for error in ("error", "failed", "transient", "dead-letter", "discard"):
            for join in (False, True):
                row, key = Row(service.database), new_key()
                job = once(row.insert, publish("Lost"), throw(error, kind="card"), join=join)
                for step in (job, catch(job)):
                    result = service.run(step, spragkey=key)
                    self.assert_result(result, "failed" if error == "error" else error, cause=None)
                self.assertEqual((row.count, service.read_outcomes(key)), (0, []), (error, join))
                self.assertEqual(service.run(once(row.insert, join=join), spragkey=key), {"result": "done"})
                self.assertEqual(row.count, 1)

    @each_client
    def test_a_later_error_does_not_replace_the_error_of_once(self, service: Service) -> None:
        self.assert_result(service.run(catch(once(throw("transient"))), throw("discard")), "transient")

    @each_client
    def test_an_error_that_the_job_catches_does_not_roll_back(self, service: Service) -> None:
        row = Row(service.database)
        self.assert_result(service.run(once(catch(throw("error")), row.insert)), "done")
        self.assertEqual(row.count, 1)

    @each_client
    def test_an_error_of_the_jobs_sql_is_an_exception(self, service: Service) -> None:
        row = Row(service.database)
        result = service.run(once(row.insert, sql("SELECT * FROM no_such_table")))
        self.assert_result(result, "failed", kind="exception")
        self.assertIn("no_such_table", result["text"])
        self.assertEqual(row.count, 0)

    @each_client
    def test_a_caught_unique_violation_is_never_a_false_success(self, service: Service) -> None:
        for join in (False, True):
            row, key = Row(service.database), new_key()
            insert = sql(f"INSERT INTO uniques VALUES ('{key}')")
            result = service.run(once(row.insert, insert, catch(insert), join=join), spragkey=key)
            # Only PostgreSQL aborts the transaction.
            if service.database.is_sqlite:
                self.assertEqual((result, row.count), ({"result": "done"}, 1))
            else:
                self.assert_result(result, "failed", kind="once-aborted", cause="refused")
                self.assertEqual((row.count, service.read_outcomes(key)), (0, []))

    @each_client
    def test_a_job_that_rolls_back_is_aborted(self, service: Service) -> None:
        row, key = Row(service.database), new_key()
        result = service.run(once(row.insert, sql("ROLLBACK")), spragkey=key)
        self.assert_result(result, "failed", kind="once-aborted", cause="refused")
        self.assertRegex(result["text"], "may have (been )?committed")
        self.assertEqual((row.count, service.read_outcomes(key)), (0, []))

    @each_client
    def test_a_marker_without_an_outcome_is_incomplete(self, service: Service) -> None:
        runs = RunCounter()
        result = service.run(once(runs.step), spragkey=service.insert_marker(None))
        self.assert_result(result, "failed", kind="once-incomplete")
        self.assertEqual(runs.count, 0)

    @each_client
    def test_a_missing_table_is_a_setup_error(self, service: Service) -> None:
        runs = RunCounter()
        for table in ("sprag_markers", "sprag_fences"):
            service.database.query(f"ALTER TABLE {table} RENAME TO hidden")
            try:
                results = [service.run(once(runs.step)), service.run(catch(once(runs.step)))]
            finally:
                service.database.query(f"ALTER TABLE hidden RENAME TO {table}")
            for result in results:
                self.assert_result(result, "failed", kind="once-setup")
        self.assert_result(service.run(once(runs.step)), "done")
        self.assertEqual(runs.count, 1)

    @each_client
    def test_a_second_once_is_an_error(self, service: Service) -> None:
        first, second = Row(service.database), Row(service.database)
        self.assert_result(service.run(once(first.insert), once(second.insert)), "failed")
        self.assertEqual((first.count, second.count), (1, 0))
        self.assert_result(service.run(once(second.insert, once(second.insert))), "failed")
        self.assertEqual(second.count, 0)


class PostgresErrors(ServiceTestCase):
    combinations = ON_POSTGRESQL

    @each_client
    def test_a_transient_database_error_is_left_for_the_host_to_retry(self, service: Service) -> None:
        codes = ("serialization_failure", "deadlock_detected")
        statements = [f"DO 'BEGIN RAISE {code}; END'" for code in codes]
        for statement in [*statements, "SELECT pg_terminate_backend(pg_backend_pid()), pg_sleep(3600)"]:
            row, runs, key = Row(service.database), RunCounter(), new_key()
            self.assert_result(service.run(once(runs.step, row.insert, sql(statement)), spragkey=key), "transient")
            self.assertEqual((runs.count, row.count), (1, 0), statement)
            self.assert_result(service.run(once(row.insert), spragkey=key), "done")
            self.assertEqual(row.count, 1)

    @each_client
    def test_a_failed_commit_is_not_a_success(self, service: Service) -> None:
        service.database.query("CREATE TABLE deferred (number int UNIQUE DEFERRABLE INITIALLY DEFERRED)")
        row = Row(service.database)
        job = once(row.insert, sql("INSERT INTO deferred VALUES (1), (1)"), publish("Lost"))
        for step in (job, catch(job)):
            self.assert_result(service.run(step), "failed")
        self.assertEqual(row.count, 0)
