"""The removal of expired markers and fences."""

from events import encode_script, now_ms, once
from fixture import each_client
from services import Service, ServiceTestCase

HOUR = 3_600_000
RETENTION = 30 * 24 * HOUR
TABLES = {"sprag_markers": "marker", "sprag_fences": "fence"}


def insert_rows(service: Service, table: str, prefix: str, count: int, dispatched: int) -> None:
    service.database.query(
        f"WITH RECURSIVE numbers (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM numbers WHERE n < {count})"
        f" INSERT INTO {table} ({TABLES[table]}, dispatched) SELECT '{prefix}' || n, {dispatched} FROM numbers"
    )


def count_rows(service: Service, prefix: str) -> list[int]:
    statements = [f"SELECT count(*) FROM {table} WHERE substr({key}, 1, 1) = ?" for table, key in TABLES.items()]
    return [service.database.column(statement, prefix)[0] for statement in statements]


class Purge(ServiceTestCase):
    @each_client
    def test_each_job_purges_a_batch_until_none_is_full(self, shared: Service) -> None:
        service = self.new_service(shared.combination)
        for table, expired in zip(TABLES, (1200, 2500), strict=True):
            insert_rows(service, table, "x", expired, now_ms() - RETENTION - HOUR)
            insert_rows(service, table, "y", 3, now_ms() - RETENTION + HOUR)
        for remaining in ([200, 1500], [0, 500], [0, 0]):
            self.assert_result(service.run(once()), "done")
            self.assertEqual(count_rows(service, "x"), remaining)
        self.assertEqual(count_rows(service, "y"), [3, 3])

    @each_client
    def test_the_oldest_unresolved_event_bounds_the_purge(self, shared: Service) -> None:
        """Rule 11. In each round, one table has a full batch, so that the next job purges too."""
        self.check_bound(self.new_service(shared.combination))
        # At this level, the purge follows the job's commit.
        if not shared.database.is_sqlite:
            self.check_bound(self.new_service(shared.combination, ISOLATION="serializable"))

    def check_bound(self, service: Service) -> None:
        unresolved = now_ms() - RETENTION - HOUR
        for table in TABLES:
            insert_rows(service, table, "y", 3, unresolved)
            insert_rows(service, table, "z", 3, now_ms() - RETENTION + HOUR)
        for table in TABLES:
            insert_rows(service, table, "x", 1000, unresolved - 1)
            self.assert_result(service.send(encode_script(once()), keep_since_ms=unresolved), "done")
            self.assertEqual([count_rows(service, it) for it in "xyz"], [[0, 0], [3, 3], [3, 3]])
        # A recent event does not shorten the retention.
        self.assert_result(service.send(encode_script(once()), keep_since_ms=now_ms()), "done")
        self.assertEqual([count_rows(service, it) for it in "yz"], [[0, 0], [3, 3]])
