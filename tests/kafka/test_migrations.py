"""Changing consumers or clusters repeats and skips no record, even without an inbox."""

import json
import re

from hosts import Host, Ledger
from java_client import JavaClient, record
from local_kafka import Cluster
from servers import DIRECTORY, KafkaTestCase, create_database


def follow_advice(host: Host, problem: str) -> None:
    """Runs the first command in a problem's text."""
    host.command(*re.findall(r"`sprag ([^`]+)`", host.until_problem(problem))[0].split())


class Replacement(KafkaTestCase):
    def work(self, count: int) -> None:
        """The Java consumer gets exactly the records that are produced now."""
        values = [f"java {number}" for number in range(count)]
        self.java.produce(self.name, [record(value, value) for value in values])
        self.assertCountEqual(self.java("work"), values)

    def replace(self, host: Host, protocol: str = "classic") -> None:
        self.java.create(self.name, 2)
        self.assertIn("has no offsets", host.findings("error"))
        self.java("join", self.name, group=self.name, protocol=protocol)
        self.work(5)
        self.assertIn("has active members", host.start().until_problem("shared-group"))
        self.work(5)
        self.java("leave")
        self.produce_keyed(10)
        self.ledger.wait_for(10, host)

    def test_a_second_rollout_continues_after_the_old_consumers_records(self) -> None:
        host = self.host('start = "committed"')
        self.replace(host)
        host.stop()
        self.java("join", self.name, group=self.name)
        self.work(5)
        host.start().until_problem("shared-group")
        self.work(5)
        self.java("leave")
        self.produce_keyed(10)
        follow_advice(host, "group-ahead")
        self.verify(host)

    def soak_a_second_rollout_waits_if_the_groups_offsets_are_gone(self) -> None:
        host = self.host('start = "committed"')
        self.replace(host)
        host.stop()
        self.java("join", self.name, group=self.name)
        self.work(5)
        self.java("leave")
        self.java("delete_group", group=self.name)
        host.start().until_problem("group-expired")
        host.command("offsets", "seek", self.name, "--to", "latest")
        self.produce_keyed(10)
        self.verify(host)

    def soak_a_hand_over_waits_for_queued_and_parked_records(self) -> None:
        self.check_hand_over(self.host('start = "committed"'), "classic")

    def soak_a_hand_over_on_postgresql_to_the_new_group_protocol(self) -> None:
        self.check_hand_over(self.host('start = "committed"', database=create_database(self.name)), "consumer")

    def check_hand_over(self, host: Host, protocol: str) -> None:
        def unfinished() -> set[str]:
            result = host.run("offsets", "hand-over", self.name, "--reason", "rollback", "--json")
            kinds = {work["kind"] for work in json.loads(result.stdout)["unfinished"]}
            self.assertEqual(result.returncode, 75 if kinds else 0)
            return kinds

        self.replace(host, protocol)
        self.produce(record("bad", "1", ("fail", ""), ("id", "failing")), record("bad", "2"))
        host.until("a record is parked", lambda: host.items("endpoints")[0]["parked"] == 1)
        host.command("endpoints", "pause", self.name, "--reason", "test")
        self.produce_keyed(5)
        host.until("records are queued", lambda: host.items("endpoints")[0]["active"] == 5)
        host.stop()
        self.assertIn(f"sprag offsets hand-over {self.name}", host.log())
        host.start()
        self.assertEqual(unfinished() - {"outbox"}, {"queued", "parked", "unresolved"})
        self.java.produce(self.name, [record("k", "unread")])
        host.command("endpoints", "resume", self.name)
        host.command("resubmit", "failing")
        host.until("all work has finished", lambda: not unfinished())
        host.kill()
        self.assertEqual(len(self.ledger.entries()), len(self.produced))

        self.java("join", self.name, group=self.name, protocol=protocol)
        self.assertEqual(self.java("work"), ["unread"])
        self.assertIn("has active members", host.findings("warning"))
        self.assertIn("has active members", host.start().run("offsets", "seek", self.name, "--to", "committed").stderr)
        self.work(5)
        self.java("leave")
        self.produce_keyed(10)
        follow_advice(host, "handed-over")
        self.verify(host)
        self.assertEqual([it["reason"] for it in host.items("audit") if it["verb"] == "hand-over"], ["rollback"])

    def soak_a_reset_of_the_group_and_members_on_other_topics_skip_nothing(self) -> None:
        host = self.host('start = "committed"')
        self.replace(host)
        host.stop()
        [(partition, offset)] = self.produce_keyed(1)
        self.java("commit", self.name, group=self.name, partition=partition, offset=offset + 1)
        host.start().until_problem("group-ahead")
        host.command("offsets", "seek", self.name, "--to", "stored")
        self.java("join", f"{self.name}-seen", group=self.name)
        self.addCleanup(self.java, "leave")
        host.until_problem("commit-failed")
        self.verify(host)


class Rollback(KafkaTestCase):
    """The Java consumer comes back without a hand-over."""

    def take_over(self, database: str | None = None) -> Host:
        """Offsets 0 and 2 complete, 1 fails, 3 is parked, and 4 and 5 stay queued."""
        self.java.create(self.name, 1)
        self.java("commit", self.name, group=self.name, partition=0, offset=0)
        host = self.host('start = "committed"', database=database).start()
        self.produce(record("a", "0"), record("b", "1", ("fail", "")), record("a", "2"), record("b", "3"))
        self.ledger.wait_for(2, host)
        host.until("a record is parked", lambda: host.items("endpoints")[0]["parked"] == 1)
        host.until("the failed record is committed", lambda: self.java.group_offsets(self.name) == {0: 1})
        host.command("endpoints", "pause", self.name, "--reason", "test")
        self.produce(record("a", "4"), record("c", "5"))
        host.until("records are queued", lambda: host.items("endpoints")[0]["active"] == 2)
        # The host stores a commit after Kafka has it, and only then starts the survey that reports these records.
        host.until("the commit is stored", lambda: host.offsets() == [6])
        return host

    def come_back(self, host: Host, overlap: str, remaining: list[str]) -> None:
        host.command("endpoints", "resume", self.name)
        host.until_problem("group-ahead")
        self.assertIn(f"offsets {overlap} of partition 0", host.problems()["delivered-twice"])
        self.assertIn("another consumer may have processed", host.failing_checks()[f"intake {self.name}"])
        follow_advice(host, "group-ahead")
        self.produce(*(record(key, "last") for key in "abc"))
        expected = ["0", "2", *remaining, *["last"] * 3]
        self.assertCountEqual([it["body"] for it in self.ledger.wait_for(len(expected), host)], expected)
        earlier = host.log()
        host.stop()
        self.assertEqual(self.java.group_offsets(self.name), {0: 9})
        self.assertNotIn("hand-over", host.log().removeprefix(earlier))

    def check_kill(self, host: Host) -> None:
        host.kill()
        self.java("join", self.name, group=self.name)
        self.assertEqual(self.java("work"), list("12345"))
        self.java("leave")
        self.come_back(host.start(), "1-5", [])

    def test_a_kill_skips_nothing_and_the_return_repeats_nothing(self) -> None:
        self.check_kill(self.take_over())

    def soak_a_kill_on_postgresql(self) -> None:
        self.check_kill(self.take_over(create_database(self.name)))

    def soak_the_consumer_stops_within_the_stored_records(self) -> None:
        host = self.take_over()
        host.stop()
        self.assertIn(f"sprag offsets hand-over {self.name}", host.log())
        self.java("commit", self.name, group=self.name, partition=0, offset=3)
        self.come_back(host.start(), "1-2", list("345"))

    def soak_the_consumer_joins_a_running_host(self) -> None:
        host = self.take_over()
        self.java("join", self.name, group=self.name, protocol="consumer")
        self.assertIn("offsets 1-5 of partition 0", host.until_problem("delivered-twice"))
        host.command("endpoints", "resume", self.name)
        self.assertEqual(self.java("work"), list("12345"))
        self.java("leave")
        self.come_back(host, "1-5", [])


class Mirrors(KafkaTestCase):
    """The Java client copies the records, with their partitions and timestamps."""

    def produce_timed(self, count: int, **fields: object) -> None:
        """Each key's records are identical."""
        time = 1_000 + len(self.produced)
        self.produce(*(record(f"k{it % 2}", partition=it % 2, timestamp=time) for it in range(count)), **fields)

    def copy(self, java: JavaClient, topic: str) -> None:
        java.create(topic, 2, retention_ms=-1)
        java.produce(topic, self.produced, settings={"client.id": f"mirror of {self.name}"})

    def read_and_recreate(self, host: Host, **fields: object) -> None:
        self.java.create(self.name, 2, retention_ms=-1)
        self.produce_timed(10, **fields)
        self.produce_timed(10, **fields)
        self.ledger.wait_for(20, host.start())
        host.stop()
        self.produce_timed(6)
        self.java.delete(self.name)
        self.copy(self.java, self.name)
        host.start()

    def verify_copy(self, host: Host) -> None:
        self.produce(*(record(f"k{it}", "last", partition=it) for it in range(2)), settings={"client.id": self.name})
        self.ledger.verify(self.produced, host)

    def test_a_copy_with_changed_offsets(self) -> None:
        host = self.host()
        # The copy lacks the transactions' markers.
        self.read_and_recreate(host, transaction="commit")
        follow_advice(host, "recreated")
        self.verify_copy(host)

    def soak_a_copy_with_equal_offsets_keeps_the_ids(self) -> None:
        host = self.host('start = "earliest"', "inbox = {}")
        self.read_and_recreate(host)
        self.java("commit", self.name, group=self.name, partition=0, offset=5)
        for target in ("stored", "mirrored", "committed"):
            result = host.command("offsets", "seek", self.name, "--to", target, "--dry-run")
            self.assertEqual([it["to"] for it in result["partitions"]], [10, 10], target)
        host.command("offsets", "seek", self.name, "--to", "earliest")
        self.verify_copy(host)

    def soak_a_renamed_copy_on_another_cluster_before_any_record_was_stored(self) -> None:
        self.java.create(self.name, 2, retention_ms=-1)
        self.produce_timed(10, transaction="commit")
        host = self.host('start = "latest"').start()
        host.until("it reads", lambda: "is active on this host" in host.log())
        host.stop()
        self.produce_timed(6)
        directory = DIRECTORY / f"{self.name}-mirror"
        with Cluster(directory) as other, JavaClient(other.address, directory / "java.log") as java:
            java.create(f"{self.name}-seen")
            self.copy(java, f"east.{self.name}")
            host.edit(self.kafka.address, other.address)
            host.edit(f'topic = "{self.name}"', f'topic = "east.{self.name}"')
            follow_advice(host.start(), "other-cluster")
            entries = Ledger(java, self.name).wait_for(6, host)
            self.assertCountEqual([it["properties"]["kafka.offset"] for it in entries], [5, 6, 7] * 2)
