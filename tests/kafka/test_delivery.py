"""Each record is processed once and in its key's order. Without an inbox, only the offsets ensure that."""

from java_client import record, until
from servers import KafkaTestCase, create_database, sql

SHORT_LEASE = 'start = "earliest", lock_duration = "3s"'


class Delivery(KafkaTestCase):
    def until_group_has(self, host, total):
        host.until(f"the group has {total}", lambda: sum(self.java.group_offsets(self.name).values()) == total)

    def test_the_group_gets_only_stored_offsets(self):
        self.java.create(self.name, 3)
        host = self.host(SHORT_LEASE, database=create_database(self.name)).start()
        self.produce_keyed(30)
        self.until_group_has(host, 30)

        sql(f"ALTER DATABASE {self.name} ALLOW_CONNECTIONS false")
        sql(f"SELECT pg_terminate_backend(pid, 5000) FROM pg_stat_activity WHERE datname = '{self.name}'")
        self.produce_keyed(30)
        host.until("the connector fails", lambda: f"connector {self.name}: " in host.log())
        self.assertEqual(sum(self.java.group_offsets(self.name).values()), 30)

        sql(f"ALTER DATABASE {self.name} ALLOW_CONNECTIONS true")
        self.until_group_has(host, 60)
        self.verify(host)

    def test_kills_and_a_reset_of_the_group_repeat_nothing(self):
        self.java.create(self.name, 2)
        host = self.host(SHORT_LEASE)
        for _ in range(2):
            self.produce_keyed(100)
            host.start()
            self.ledger.wait_for(len(self.produced) - 95, host)
            host.kill()
            for partition in range(2):
                self.java("commit", self.name, group=self.name, partition=partition, offset=0)
        self.verify(host.start())

    def test_a_frozen_reader_is_fenced_and_resumes_later(self):
        self.java.create(self.name, 3)
        database = create_database(self.name)
        first = self.host(SHORT_LEASE, database=database).start()
        first.until("it reads", lambda: "is active on this host" in first.log())
        second = self.host(SHORT_LEASE, database=database).start()
        self.produce_keyed(50)
        self.ledger.wait_for(50, first)
        first.freeze()
        self.produce_keyed(50)
        self.ledger.wait_for(100, second)
        first.thaw()
        self.produce_keyed(50)
        second.stop()
        self.verify(first)

    def test_a_failing_key_blocks_only_itself(self):
        self.java.create(self.name, 1)
        host = self.host().start()
        self.produce(record("bad", "1", ("fail", "")), record("bad", "2"))
        self.produce_keyed(20)
        self.assertNotIn("bad", [entry["session"] for entry in self.ledger.wait_for(20, host)])
        self.until_group_has(host, 22)
        host.command("resubmit", f"{self.name}-0@0")
        self.verify(host)

    def test_a_full_queue_pauses_reading_but_not_the_lag(self):
        self.java.create(self.name, 2)
        host = self.host('start = "earliest", max_backlog = 10').start()
        host.command("endpoints", "pause", self.name, "--reason", "test")
        self.produce_keyed(20)
        host.until("the queue is full", lambda: sum(it or 0 for it in host.offsets()) >= 10)
        # More than the client's buffer takes, so that it gives up its assignment.
        self.produce_keyed(1_100, keys=100)
        host.until("Kafka's ends are seen", lambda: sum(host.offsets("end")) == 1_120)
        stored = sum(host.offsets())
        self.assertLessEqual(stored, 20)
        self.until_group_has(host, stored)
        self.assertEqual(host.metric("sprag_kafka_lag"), 1_120 - stored)
        self.assertIn(f"has a lag of {1_120 - stored}", host.findings("note"))
        self.assertIn(f"has a lag of {1_120 - stored}", host.run("doctor").stdout)
        self.assertEqual(host.problems(), {})

        host.command("endpoints", "resume", self.name)
        self.verify(host)
        self.assertEqual(host.log().count("is active on this host"), 1)

    def test_only_committed_records_are_read_in_every_compression(self):
        self.java.create(self.name, 1)
        host = self.host().start()
        for compression in ("gzip", "snappy", "lz4", "zstd"):
            self.produce_keyed(5, settings={"compression.type": compression})
        self.java.produce(self.name, [record("k1", "aborted")], transaction="abort")
        self.produce_keyed(5, transaction="commit")
        self.java.produce(self.name, [record("k1", "aborted")], transaction="abort")
        # 27 records and three markers.
        self.until_group_has(host, 30)
        self.verify(host)

    def soak_a_compacted_topic_has_gaps(self):
        self.java.create(self.name, 1, cleanup_policy="compact", segment_ms=1, min_cleanable_dirty_ratio=0)
        # A later timestamp closes the segment before it.
        for time, key in enumerate("abaac", 1):
            self.java.produce(self.name, [record(key, str(time), timestamp=time * 1_000)])
        host = self.host()
        until("the log is compacted", lambda: len(self.java("consume", self.name)) == 3)
        self.produced = [record("b", "2"), record("a", "4"), record("c", "5")]
        self.ledger.verify(self.produced, host.start())
        host.until_caught_up()

    def test_moving_to_postgresql_keeps_the_offsets(self):
        self.java.create(self.name, 2)
        embedded = self.host().start()
        self.produce_keyed(20)
        self.ledger.wait_for(20, embedded)
        embedded.stop()
        self.produce_keyed(20)
        moved = self.host(database=create_database(self.name))
        moved.run("move", "--from", embedded.directory / ".sprag").check_returncode()
        self.verify(moved.start())
