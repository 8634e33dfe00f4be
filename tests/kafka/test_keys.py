"""The keys and partitions of published records, when sessions are decoded keys."""

import json

from java_client import Tail, record
from servers import KafkaTestCase, create_database

SOURCE = 'start = "earliest"'
CONNECT = 'inbox = false\nformat = "kafka-connect"'
ROW = '{"id":1}'


class Keys(KafkaTestCase):
    def setUp(self):
        super().setUp()
        self.java.create(self.name, 1)

    def send(self, host, session, *headers, queue=None):
        options = [f"--header={header}" for header in headers]
        queue = queue or f"{self.name}.inbound"
        result = host.run("send", queue, "--type=Order", f"--session={session}", "--wait", *options)
        return result.stdout + result.stderr

    def keys(self, count, host):
        self.ledger.wait_for(count, host)
        return [it["key"] for it in self.ledger.distinct()]

    def test_a_send_publishes_a_numeric_key(self):
        host = self.host(f'{SOURCE}, key_format = "long"', topics=[self.name]).start()
        self.send(host, "42", f"forward={self.name}", "next=43")
        self.assertCountEqual(self.keys(2, host), ["\0" * 7 + chr(it) for it in (42, 43)])
        self.assertIn("is not a number", self.send(host, "ada", f"forward={self.name}"))

    def test_every_sender_uses_the_sessions_first_key(self):
        out = f"{self.name}-out"
        self.java.create(out, 1)
        handlers = '\nhandlers = ["mirror"]'
        other = f'{handlers}\n[[endpoint]]\nname = "other"{handlers}\n[[queue]]\nname = "other-seen"'
        host = self.host(SOURCE, CONNECT + other, topics=[out]).start()
        self.produce(record(ROW, "{}"), record('{"id":2}', "{}"))
        self.keys(2, host)
        self.send(host, "1", f"forward={out}")
        tail = Tail(self.java, out)
        host.until("the send is published", tail.read)
        self.send(host, "2", f"forward={out}", queue="other")
        self.produce(record("ada", "{}", ("forward", out), ("next", "1")), record("1", "{}", ("forward", out)))
        self.send(host, "3", f"forward={out}", "kafka.key_session=3", "kafka.key=chosen")
        host.until("all are published", lambda: len(tail.read()) == 5)
        self.assertCountEqual([it["key"] for it in tail.records], [ROW, '{"id":2}', ROW, ROW, "chosen"])

    def test_a_send_before_the_first_record_fixes_only_the_partition(self):
        host = self.host(f'{SOURCE}, session_from = "kafka.key.id"', CONNECT).start()
        self.send(host, "1")
        self.keys(1, host)
        self.produce(record(ROW, "{}"))
        self.assertEqual(self.keys(2, host), ["1", ROW])
        self.assertEqual(len({it["partition"] for it in self.ledger.records}), 1)

    def test_rows_of_two_topics_keep_their_keys_in_one_partition(self):
        orders = f"{self.name}-orders"
        self.java.create(orders, 3)
        host = self.host(SOURCE, CONNECT)
        host.edit(f'topic = "{self.name}"', f'topics = ["{self.name}", "{orders}"]')
        first = [record(json.dumps({"order": it}), "{}") for it in range(10)]
        places = self.java.produce(orders, first)
        self.keys(10, host.start())
        self.produce(*(record(json.dumps({"id": it}), "{}") for it in range(10)))
        self.keys(20, host)
        partitions = {it["key"]: it["partition"] for it in self.ledger.records}
        for records in (first, self.produced):
            self.assertEqual([partitions[it["key"]] for it in records], [partition for partition, _ in places])

    def test_a_cell_does_not_publish_text_to_a_topic_with_decoded_keys(self):
        host = self.host(f'{SOURCE}, key_format = "decoded", partitions = "0"', topics=[self.name]).start()
        output = self.send(host, "1", f"forward={self.name}", "next=2")
        self.assertIn(f"cannot publish to {self.name}: the session's Kafka key is unknown", output)
        self.send(host, "3", f"forward={self.name}")
        host.until("the outbox has the reason", lambda: "Kafka key is unknown" in host.get("/api/outbox"))

    def soak_keys_survive_a_move_and_are_shared_until_they_are_erased(self):
        host = self.host(SOURCE, CONNECT).start()
        self.produce(record(ROW, "{}"))
        self.keys(1, host)
        host.stop()
        database = create_database(self.name)
        moved = self.host(SOURCE, CONNECT, database=database)
        moved.run("move", "--from", host.directory / ".sprag").check_returncode()
        moved.start()
        second = self.host(SOURCE, CONNECT, database=database).start()
        self.send(second, "1")
        self.assertEqual(self.keys(2, second), [ROW, ROW])
        moved.command("forget", "--session=1", "--reason=test", "--yes")
        self.send(second, "1")
        self.assertEqual(self.keys(3, second), [ROW, ROW, "1"])
