"""Rule 12: `once` adds no failure at SERIALIZABLE or behind PgBouncer, and a standby is transient."""

from collections import Counter

from events import Step, catch, new_key, new_name, once, publish, sql, wait_at
from fixture import each_client, until
from pgbouncer import start_pgbouncer
from postgres_server import PostgresServer
from services import BACKGROUND, ON_POSTGRESQL, Row, Service, ServiceTestCase, create_database
from test_purge import TABLES, count_rows, insert_rows

REFUSE_PURGE = """
CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS
$$ BEGIN RAISE 'no purge at %', current_setting('transaction_isolation'); END $$;
CREATE TRIGGER refuse BEFORE DELETE ON sprag_markers EXECUTE FUNCTION refuse();
"""


def record(name: str, expression: str) -> Step:
    """Each statement has another text, so that no driver prepares it of its own accord."""
    return sql(f"INSERT INTO writes SELECT '{name}', {expression} /* {new_name()} */")


def count_recorded(service: Service, name: str) -> Counter[str]:
    return Counter(service.database.column("SELECT value FROM writes WHERE name = ?", name))


class Deployments(ServiceTestCase):
    combinations = ON_POSTGRESQL

    def run_unrelated_jobs(self, service: Service, count: int, expression: str) -> Counter[str]:
        """Runs 16 jobs at a time, which must all complete. Counts the values that the expression has in them."""
        name = new_name()

        def run_jobs(lane: int) -> list[dict[str, object]]:
            return [service.run(once(record(name, expression), join=lane % 2 == 1)) for _ in range(lane, count, 16)]

        results = [result for lane in BACKGROUND.map(run_jobs, range(16)) for result in lane]
        failures = [result for result in results if result != {"result": "done"}]
        self.assertFalse(failures[:1], f"{len(failures)} of {count} jobs have not completed")
        return count_recorded(service, name)

    @each_client
    def test_unrelated_jobs_do_not_conflict_at_serializable(self, shared: Service) -> None:
        service = self.new_service(shared.combination, ISOLATION="serializable")
        level = "current_setting('transaction_isolation')"
        self.assertEqual(self.run_unrelated_jobs(service, 100, level), {"serializable": 100})
        # With statistics, the planner prefers to scan a table as small as this.
        service.database.query("ANALYZE")
        self.assertEqual(self.run_unrelated_jobs(service, 100, level), {"serializable": 100})

    @each_client
    def test_the_purges_of_two_workers_do_not_conflict_at_serializable(self, shared: Service) -> None:
        """A worker's first job purges. Both jobs have the expired rows in their snapshots."""
        for join in (False, True):
            database, gates = create_database("postgresql"), [self.new_gate(), self.new_gate()]
            services = [self.new_service(shared.combination, database, ISOLATION="serializable") for _ in gates]
            for table in TABLES:
                insert_rows(services[0], table, "x", 1500, dispatched=1)
            jobs = [
                it.run_in_background(once(wait_at(gate), join=join)) for it, gate in zip(services, gates, strict=True)
            ]
            for gate in gates:
                gate.await_run()
            for gate, job, remaining in zip(gates, jobs, (500, 0), strict=True):
                gate.open()
                self.assertEqual((job.finish(), count_rows(services[0], "x")), ({"result": "done"}, [remaining] * 2))

    @each_client
    def test_a_failed_purge_after_the_commit_is_only_logged(self, shared: Service) -> None:
        service = self.new_service(shared.combination, ISOLATION="serializable")
        service.database.execute_script(REFUSE_PURGE)
        row = Row(service.database)
        self.assertEqual((service.run(once(row.insert)), row.count), ({"result": "done"}, 1))
        # The custom adapter of TypeScript cannot choose the level.
        level = "serializable" if shared.combination.driver == "sequelize" else "read committed"
        until(lambda: f"no purge at {level}" in service.log.read_text())

    @each_client
    def test_no_job_fails_behind_pgbouncer_in_transaction_mode(self, shared: Service) -> None:
        database = create_database("postgresql")
        url = database.url_through(start_pgbouncer(database.server, pool_size=3))
        service = self.new_service(shared.combination, database, DATABASE_URL=url)
        # A leaked setting or prepared statement would show in a later job on the same connection to the server.
        state = "current_setting('lock_timeout') || ' ' || (SELECT count(*) FROM pg_prepared_statements)"
        self.assertEqual(self.run_unrelated_jobs(service, 128, state), {"1h 0": 128})
        key = new_key()
        for repeat in [None] + [True] * 12:
            self.assert_result(service.run(once(publish("Paid")), spragkey=key), "done", repeat=repeat)

    def test_a_standby_is_transient_until_its_promotion(self) -> None:
        server = PostgresServer()
        self.addCleanup(server.stop)
        databases = [create_database("postgresql", server) for _ in self.combinations]
        services = list(BACKGROUND.map(self.new_service, self.combinations, databases))
        jobs = [(service, Row(service.database), new_key()) for service in services]
        server.restart_as_standby()
        for service, row, key in jobs:
            with self.subTest(service.name):
                # This run may only find that the restart has ended the pool's connection.
                self.assert_result(service.run(once(row.insert), spragkey=key), "transient")
                for job in (once(row.insert), catch(once(row.insert)), once(row.insert, join=True)):
                    result = service.run(job, spragkey=key)
                    self.assert_result(result, "transient", cause=None)
                    self.assertIn("read-only", result["text"])
        server.promote()
        for service, row, key in jobs:
            with self.subTest(service.name):
                self.assertEqual((service.run(once(row.insert), spragkey=key), row.count), ({"result": "done"}, 1))
