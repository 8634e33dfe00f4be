"""How records become messages, and messages records."""

import json

from java_client import Tail, record
from servers import KafkaTestCase

# CloudEvents' Kafka protocol binding, section 3.2.
BINARY_EVENT = [("ce_specversion", "1.0"), ("ce_type", "Paid"), ("ce_source", "/bank"), ("ce_id", "c1")]


class Records(KafkaTestCase):
    def by_body(self, count, host):
        return {entry["body"]: entry for entry in self.ledger.wait_for(count, host)}

    def test_any_key_any_headers_and_tombstones(self):
        self.java.create(self.name, 1)
        headers = [("tag", "a"), ("tag", "b"), ("raw", "\xff\x00"), ("none", None)]
        self.produce(
            record(None, "fails", ("fail", "")),
            record(None, "no key"),
            record("\x00\x00\x00\x2a", "binary"),
            record("", "empty"),
            record("k" * 1_000, "long"),
            record("ada", "headers", *headers),
            record("ada", None, type=None),
        )
        seen = self.by_body(6, self.host().start())
        self.assertEqual(seen["no key"]["session"], f"{self.name}-0@1")
        self.assertEqual([seen[it]["session"][:12] for it in ("binary", "empty")], ["hex:0000002a", "hex:"])
        self.assertRegex(seen["long"]["session"], "^sha256:")
        self.assertEqual(seen["long"]["properties"]["kafka.key"], "k" * 1_000)
        properties = seen["headers"]["properties"]
        self.assertEqual([properties[it] for it in ("tag", "raw", "none")], ["b", {"bytes": "\xff\x00"}, None])
        self.assertEqual(json.loads(properties["kafka.headers.tag"]), ["a", "b"])
        self.assertEqual([properties[f"kafka.{it}"] for it in ("topic", "partition", "offset")], [self.name, 0, 5])
        tombstone = seen[""]
        self.assertEqual((tombstone["type"], tombstone["count"]), ("Tombstone", 2))
        self.assertIs(tombstone["properties"]["kafka.tombstone"], True)

    def test_types_and_ids_come_from_headers_and_cloudevents(self):
        self.java.create(self.name, 1)
        envelope = {"specversion": "1.0", "type": "Sent", "source": "/post", "id": "c2", "data": "structured"}
        records = [
            record("k", "header", ("id", "h1")),
            record("k", "binary", *BINARY_EVENT, ("content-type", "text/plain"), type=None),
            record("k", json.dumps(envelope), ("content-type", "application/cloudevents+json"), type=None),
        ]
        self.produce(*records, *records, record("k", "place"))
        host = self.host('start = "earliest"', "inbox = {}").start()
        entries = self.ledger.wait_for(4, host)
        expected = [("Order", "h1"), ("Paid", "c1"), ("Sent", "c2"), ("Order", f"{self.name}-0@6")]
        self.assertEqual([(it["type"], it["id"]) for it in entries], expected)
        self.assertEqual(entries[1]["contentType"], "text/plain")

    def test_bad_records_become_dead_letters_and_the_partition_continues(self):
        self.java.create(self.name, 1, max_message_bytes=4 << 20)
        good = json.dumps({"kind": "Paid", "id": "j1", "customer": "ada"})
        framed = json.dumps({"kind": "Sent", "id": "j2", "customer": "ada"})
        # The second is larger than a fetch.
        values = ["{broken", " " * (3 << 20), "\0\0\0\0\x07\x06ada", '{"kind": "Paid"}', good, f"\0\0\0\0\x09{framed}"]
        self.produce(*(record("k", value, type=None) for value in values))
        source = 'start = "earliest", session_from = "$.customer", max_message_size = "1MiB"'
        host = self.host(source, 'inbox = {}\ntype_from = "$.kind"\nid_from = "$.id"').start()
        seen = self.by_body(2, host)
        self.assertEqual([seen[good][it] for it in ("type", "id", "session")], ["Paid", "j1", "ada"])
        self.assertEqual((seen[framed]["count"], seen[framed]["properties"]["kafka.schema_id"]), (2, 9))
        letters = json.dumps(host.command("dead-letters")["items"])
        for offset, problem in enumerate(
            ["cannot read `type_from`", "it has about", "it has no type", "cannot read `se"]
        ):
            self.assertIn(f"topic {self.name}, partition 0, offset {offset}: {problem}", letters)
        self.assertIn("Schema Registry's schema 7", letters)

    def test_a_key_does_not_continue_without_its_bad_record(self):
        self.java.create(self.name, 1)
        broken = record("unreadable", "{", ("id", "broken"), ("content-type", "application/cloudevents+json"))
        large = record("oversized", " " * 100_000, ("id", "large"))
        self.produce(broken, large, record("unreadable", "second"), record("oversized", "second"))
        host = self.host('start = "earliest", max_message_size = "64KiB"').start()
        host.until("both keys wait", lambda: len(host.items("events?outcome=deferred")) == 2)
        failed = {it["event_id"]: it["error"]["kind"] for it in host.items("events?outcome=failed")}
        self.assertEqual(failed, {"broken": "bad-body", "large:placeholder": "bad-body"})
        self.assertEqual([it["message_id"] for it in host.items("dead-letters")], ["large"])

        host.command("skip", "broken", "--reason", "test")
        host.command("resubmit", "large:placeholder", "--body", "first")
        entries = self.ledger.wait_for(3, host)
        self.assertEqual([it["body"] for it in entries if it["session"] == "oversized"], ["first", "second"])

    def test_published_records_go_where_javas_would(self):
        copies = f"{self.name}-copies"
        self.java.create(self.name, 7)
        self.java.create(copies, 7)
        keys = [f"customer-{it}" for it in range(30)] + ["\x00\x00\x00\x2a", "", "\xc3\xa9", "hex:ff"]
        keys += ["k" * 1_000, "\xff" * 100]
        originals = [record(key, "body", ("forward", copies), ("tenant", "t")) for key in keys]
        places = self.produce(*originals, record("gone", None, ("forward", copies)))
        host = self.host(topics=[copies]).start()
        tail = Tail(self.java, copies)
        host.until("all are copied", lambda: len(tail.read()) == len(places))
        by_key = {item["key"]: item for item in tail.records}
        self.assertEqual([by_key[key]["partition"] for key in [*keys, "gone"]], [partition for partition, _ in places])
        self.assertIsNone(by_key["gone"]["value"])
        headers = by_key["customer-0"]["headers"]
        self.assertEqual((headers["type"], headers["tenant"]), ("Order", "t"))
        self.assertEqual([name for name in headers if name.startswith("kafka.")], [])
        self.assertEqual(len({item["headers"]["id"] for item in tail.records}), len(places))
        self.assertEqual(self.java("idempotent_producers", copies, partition=places[0][0]), 1)

    def test_cloudevents_are_published_in_the_kafka_binding(self):
        self.java.create(self.name, 1)
        self.produce(record("ada"))
        self.ledger.wait_for(
            1, self.host('start = "earliest"', 'inbox = {}\npublish_format = "cloudevents-binary"').start()
        )
        headers = self.ledger.records[0]["headers"]
        names = ["ce_specversion", "ce_type", "ce_source", "ce_id", "content-type"]
        self.assertEqual(
            [headers[it] for it in names], ["1.0", "Seen", f"/sprag/{self.name}", headers["id"], "application/json"]
        )

    def test_a_refused_record_holds_back_only_its_session(self):
        small = f"{self.name}-small"
        self.java.create(self.name, 1)
        self.java.create(small, 1, max_message_bytes=20_000)
        forward = ("forward", small)
        self.produce(record("a", "x" * 30_000, forward), record("a", "after", forward), record("b", "other", forward))
        host = self.host(topics=[small]).start()
        host.until("the outbox has the reason", lambda: "max.message.bytes" in host.get("/api/outbox"))
        tail = Tail(self.java, small)
        self.assertEqual([item["value"] for item in host.until("b is sent", tail.read)], ["other"])
