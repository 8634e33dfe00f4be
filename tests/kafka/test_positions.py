"""Where reading begins, when it must stop, and how an operator moves it."""

import json
from urllib.error import HTTPError

from java_client import record
from processes import request
from servers import KafkaTestCase


class Positions(KafkaTestCase):
    def bodies(self, count, host):
        return [entry["body"] for entry in self.ledger.wait_for(count, host)]

    def test_latest_is_fixed_at_the_first_start_and_added_partitions_are_read_whole(self):
        self.java.create(self.name, 1)
        self.java.produce(self.name, [record("k", "old")])
        host = self.host('start = "latest"').start()
        host.until_caught_up()
        host.stop()
        self.java("grow", self.name, partitions=2)
        self.produce(record("a", "while stopped", partition=0), record("b", "added while stopped", partition=1))
        self.ledger.verify(self.produced, host.start())
        self.java("grow", self.name, partitions=3)
        self.produce(record("c", "added while running", partition=2))
        self.ledger.verify(self.produced, host)

    def test_a_start_at_a_time_and_a_rewind(self):
        self.java.create(self.name, 1, retention_ms=-1)
        self.produce(*(record("k", str(day), timestamp=day * 86_400_000) for day in range(4)))
        other = 'handlers = ["mirror"]\n[[endpoint]]\nname = "other"\nhandlers = ["mirror"]'
        host = self.host('start = "1970-01-03T00:00:00Z"', other).start()
        self.assertEqual(self.bodies(2, host), ["2", "3"])
        change = [{"partition": 0, "from": 4, "to": 0}]
        self.assertEqual(
            host.command("offsets", "seek", self.name, "--to", "earliest", "--dry-run")["partitions"], change
        )
        for scope in (["--role", "reader"], ["--role", "operator", "--endpoint", "other"]):
            token = host.command("token", "create", scope[1], *scope)["token"]
            with self.assertRaisesRegex(HTTPError, "403"):
                request(host.port, f"/api/offsets/{self.name}/seek", {"to": "earliest"}, token)
        self.assertEqual(json.loads(request(host.port, "/api/offsets", token=token))["items"], [])
        self.assertIn("choose 0 to 4", host.run("offsets", "seek", self.name, "--to", "5").stderr)

        host.command("offsets", "seek", self.name, "--to", "1970-01-02T00:00:00Z", "--reason", "missed a day")
        self.produce(record("k", "new"))
        # The inbox still has the records 2 and 3.
        self.assertEqual(self.bodies(4, host), ["2", "3", "1", "new"])
        [entry] = [it for it in host.items("audit") if it["verb"] == "seek"]
        self.assertEqual((entry["target"], entry["reason"]), (f"{self.name} partition 0 from 4 to 1", "missed a day"))

    def test_lost_retention_stops_its_partition(self):
        self.java.create(self.name, 2)
        host = self.host().start()
        host.until_caught_up()
        host.stop()
        self.produce(*(record("a", it, partition=0) for it in ("deleted", "kept")), record("b", "other", partition=1))
        self.java("delete_records", self.name, partition=0, before=1)
        advice = f"sprag offsets seek {self.name} --partitions 0 --to earliest"
        self.assertIn(advice, host.findings("error"))
        self.assertIn(advice, host.start().until_problem("lost-retention"))
        self.assertIn(advice, host.failing_checks()[f"offsets {self.name}"])
        self.assertEqual(host.metric("sprag_kafka_problem", 'kind="lost-retention"'), 1)
        self.assertEqual(self.bodies(1, host), ["other"])
        host.command(*advice.split()[1:])
        self.assertEqual(self.bodies(2, host), ["other", "kept"])
        host.until_caught_up()

    def test_a_recreated_topic_is_read_only_after_a_seek_and_has_new_ids(self):
        self.java.create(self.name, 1)
        host = self.host('start = "earliest"', "inbox = {}").start()
        self.produce_keyed(2, keys=1)
        self.ledger.wait_for(2, host)
        # The host never sees the topic missing, or shorter than its offset.
        host.freeze()
        self.java.delete(self.name)
        self.java.create(self.name, 1)
        self.produce_keyed(5, keys=1, settings={"client.id": "knows only the new topic"})
        host.thaw()
        host.until_problem("recreated")
        self.assertEqual(host.offsets(), [2])
        host.command("offsets", "seek", self.name, "--to", "earliest")
        self.ledger.verify(self.produced, host)


class Cells(KafkaTestCase):
    def test_cells_share_a_topic_and_report_gaps_and_overlaps(self):
        self.java.create(self.name, 4)
        places = self.produce_keyed(40, keys=20)
        first = self.host('start = "earliest", partitions = "0-1"').start()
        self.assertIn("no cell reads partitions 2-3", first.until_problem("unread"))
        self.assertIn("no cell reads partitions 2-3", first.findings("warning"))
        first.until("it has claimed its own", lambda: len(self.java.group_offsets(self.name)) == 2)

        second = self.host('start = "earliest", partitions = "1-3"')
        self.assertIn("another installation has partition 1", second.findings("error"))
        self.assertIn("another installation has partition 1", second.start().until_problem("overlap"))
        self.assertIn("also lists partition 1", first.until_problem("overlap"))
        takeover = second.run("offsets", "seek", self.name, "--partitions", "1", "--to", "committed")
        self.assertIn("stop it first", takeover.stderr)
        self.verify(second)

        second.stop()
        second.edit('"1-3"', '"2-3"')
        second.start().until_caught_up()
        first.until_caught_up()
        self.assertEqual(sum(first.offsets() + second.offsets()), len(self.produced))

        # A producer with another partitioner sends a key of the first cell to the second.
        key = self.produced[[partition for partition, _ in places].index(1)]["key"]
        [(_, offset)] = self.produce(record(key, partition=2))
        self.assertRegex(second.until_problem("wrong-cell"), f"offset {offset} of partition 2 .* to partition 1,")
        self.ledger.wait_for(len(self.produced), second)
        self.assertEqual(first.problems(), {})

    def test_cells_with_one_control_key_keep_their_sessions_and_ids_apart(self):
        self.java.create(self.name, 4)
        places = self.produce(*(record(None if it % 2 else f"{it}{'k' * 200}", str(it)) for it in range(12)))
        cells = [self.host(f'start = "earliest", partitions = "{it}"') for it in ("0-1", "2-3")]
        for cell in cells:
            cell.edit("[kafka.main]", 'host.control_key = "env:KEY"\n[kafka.main]')
            cell.environment["KEY"] = "k" * 32
            cell.start()
        sessions = {entry["body"]: entry["session"] for entry in self.ledger.wait_for(12, cells[0])}
        self.java.create(f"{self.name}-replies", 4)
        replies = self.java.produce(f"{self.name}-replies", [record(sessions[str(it)]) for it in range(12)])
        self.assertEqual([partition for partition, _ in replies], [partition for partition, _ in places])

        # A schedule also has the same id in every cell.
        for index, cell in enumerate(cells):
            cell.command("send", f"{self.name}.inbound", "--type", "Tick", "--id", "tick", "--session", f"cell{index}")
        self.assertEqual(len(self.ledger.wait_for(14, cells[0])), 14)
