"""Records with a Schema Registry's schemas. The registry is a fake, except in the soak with Apicurio."""

import base64
import json
import subprocess

from fake_registry import FakeRegistry
from java_client import record, until
from local_kafka import QUICK_START, free_port
from producer_tools import install_soak_jars, running, serialize
from servers import DIRECTORY, KafkaTestCase

# Confluent's registry returns Protobuf as source, and spells out a map's entry unless the schema is normalized.
PROTO_SOURCE = """
syntax = "proto3";
package shop;
import "confluent/meta.proto";
import "google/protobuf/wrappers.proto";
import "google/type/date.proto";
import "google/type/money.proto";
message Outer {
  map<string, string> labels = 1;
  message Inner {
    repeated .shop.Outer.Inner.CountsEntry counts = 1 [(confluent.field_meta) = { params: [{ key: "a" }] }];
    google.protobuf.Int64Value total = 2;
    google.type.Date day = 3;
    message CountsEntry { option map_entry = true; string key = 1; int32 value = 2; }
  }
}
"""
# The default is invalid, but registries accept it.
LINKED_LIST = {"type": "record", "name": "Node", "fields": [{"name": "next", "type": ["null", "Node"], "default": 0}]}


def frame(schema_id, payload):
    return "\0" + schema_id.to_bytes(4).decode("latin-1") + payload


def rejected(host):
    """A record whose session is known fails. Any other is a dead letter."""
    return host.items("events?outcome=failed") + host.items("dead-letters")


class Registry(KafkaTestCase):
    def setUp(self):
        super().setUp()
        self.java.create(self.name, 1)
        self.registry = FakeRegistry()

    def framed(self, payload, schema, kind="AVRO"):
        schema_id = self.registry.register("any", {"schema": schema, "schemaType": kind})["id"]
        return record("42", frame(schema_id, payload), type=None)

    def check_cases(self, url, cases):
        self.produce(*(case["record"] for case in cases))
        host = self.host(login=f'schema_registry = "{url}"').start()
        host.until("all are settled", lambda: len(self.ledger.read() + rejected(host)) == len(self.produced))
        seen = [(it["session"], it["type"], json.loads(it["body"])) for it in self.ledger.entries()]
        expected = [("42", case["type"], case["json"]) for case in cases]
        self.assertCountEqual(seen, expected, rejected(host))
        self.assertEqual({it["key"] for it in self.ledger.records}, {cases[0]["record"]["key"]})
        return host

    def test_records_become_json_or_fail(self):
        url = self.enterContext(self.registry.serve())
        cases = serialize(url, self.name, "guid", "avro", "json", "protobuf")
        nested = self.framed("\x04\0\0" + "\x0a\x05\x0a\x01a\x10\x07" + "\x12\x02\x08\x09", PROTO_SOURCE, "PROTOBUF")
        cases.append(
            {"record": nested, "type": "shop.Outer.Inner", "json": {"counts": {"a": 7}, "total": 9, "day": None}}
        )
        cases.append({"record": self.framed("\0", json.dumps(LINKED_LIST)), "type": "Node", "json": {"next": None}})
        recursive = 'syntax = "proto2"; message M { optional group G = 1 { optional M m = 2; } }'
        bad = {
            "has no such schema": record("42", frame(999, "?")),
            "cannot decode its key": record(frame(999, "?"), "{}"),
            "1 bytes follow": self.framed("\x02\x02", '"long"'),
            "Failed to read": self.framed("\x08a", '"string"'),
            "recursion": self.framed("\x02" * 50_000, json.dumps(LINKED_LIST)),
            "recursion limit": self.framed("\0" + "\x0b" * 50_000, recursive, "PROTOBUF"),
            "allocat": self.framed("\xfe\xff\xff\xff\x0f", '{"type": "array", "items": "null"}'),
            "names no message": self.framed("\x02\x08", PROTO_SOURCE, "PROTOBUF"),
            "cannot compile": self.framed("\0", "message {", "PROTOBUF"),
            "is not JSON": self.framed("{", "{}", "JSON"),
        }
        # Each blocks its session.
        self.produce(*({**it, "key": reason} if it["key"] == "42" else it for reason, it in bad.items()))
        host = self.check_cases(url, cases)
        self.assertIn('{"id":42,"region":""}', [it["properties"].get("kafka.key_json") for it in self.ledger.entries()])
        header = dict(cases[0]["record"]["headers"]).get("__key_schema_id")
        self.assertEqual({it["headers"]["__key_schema_id"] for it in self.ledger.records}, {header})
        [letter] = host.items("dead-letters")
        self.assertIn("cannot decode its key", letter["description"])
        errors = {it["session"]: it["error"] for it in host.items("events?outcome=failed")}
        self.assertCountEqual(errors, set(bad) - {"cannot decode its key"})
        for reason, error in errors.items():
            self.assertEqual(error["kind"], "bad-body")
            self.assertIn(reason, error["text"])

    def test_schemas_keep_their_meaning(self):
        def avro(name, *fields, kind="record"):
            return {"type": kind, "name": name, "fields": [{"name": field, "type": it} for field, it in fields]}

        state = {"type": "enum", "name": "État", "symbols": ["in-progress"]}
        loose = avro("shop-eu.2024.Value$1", ("size-cm", "int"), ("state", state), ("cause", avro("E", kind="error")))
        branches = [avro(name, ("cents", "long")) for name in ["Deposited", "Withdrawn"]]
        event = json.dumps(avro("shop.Event", ("payload", branches), ("last", ["null", "Deposited"])))
        cases = [
            {
                "record": self.framed("\x02\0", json.dumps(loose)),
                "type": "shop-eu.2024.Value$1",
                "json": {"size-cm": 1, "state": "in-progress", "cause": {}},
            }
        ]
        for index, name in [("\0", "shop.Deposited"), ("\x02", "shop.Withdrawn")]:
            expected = {"payload": {"$type": name, "cents": 5}, "last": {"cents": 1}}
            cases.append({"record": self.framed(index + "\x0a\x02\x02", event), "type": "shop.Event", "json": expected})

        # The default context has an unrelated schema with the same id, which also fits the bytes.
        self.registry.register(":.eu:order", {"schema": 'syntax = "proto3"; message Order { int32 id = 1; }'})
        unrelated = self.framed("\0\x08\x07", 'syntax = "proto3"; message Other { int32 age = 1; }', "PROTOBUF")
        own = {
            "schema": 'syntax = "proto3"; import public "order.proto";',
            "schemaType": "PROTOBUF",
            "subject": f":.eu:{self.name}-value",
            "references": [{"name": "order.proto", "subject": "order", "version": 1}],
        }
        self.registry.contexts[f"{self.name}-value"] = {len(self.registry.schemas): own}
        cases.append({"record": unrelated, "type": "Order", "json": {"id": 7}})
        self.check_cases(self.enterContext(self.registry.serve()), cases)

    def secure_host(self):
        url = self.enterContext(self.registry.serve(DIRECTORY / "keystore.pem"))
        self.registry.authorization = "Basic " + base64.b64encode(b"billing:hunter2").decode()
        keys = f'username = "billing", password = "file:password", ca_files = ["{DIRECTORY}/ca.pem"]'
        host = self.host(login=f'schema_registry = {{ url = "{url}/", {keys} }}')
        (host.directory / "password").write_text("hunter2")
        self.produce(self.framed("\x02", '"long"'), record("42", "2"))
        return host

    def check_recovery(self, host):
        self.assertEqual([it["body"] for it in self.ledger.wait_for(2, host)], ["1", "2"])
        self.assertEqual(host.items("dead-letters"), [])
        self.assertNotRegex(host.log(), "hunter|Basic")

    def test_a_refused_login_pauses_reading(self):
        host = self.secure_host()
        (host.directory / "password").write_text("hunter1")
        self.assertIn("401 Unauthorized; check `username`", host.start().until_problem("schema-registry"))
        self.assertEqual(host.offsets(), [0])
        (host.directory / "password").write_text("hunter2")
        self.check_recovery(host)

    def start_without_schemas(self, count):
        """Returns a paused host whose registry has only the first `count` schemas, and the missing ones."""
        missing = self.registry.schemas[count:]
        del self.registry.schemas[count:]
        url = self.enterContext(self.registry.serve())
        host = self.host(login=f'schema_registry = {{ url = "{url}" }}').start()
        self.assertIn(f"Check that {url} is the registry of their producers", host.until_problem("schema-registry"))
        return host, missing

    def test_a_lagging_registry_pauses_reading(self):
        self.produce(self.framed("\x02", '"long"'), self.framed("\x04", '"int"'))
        host, missing = self.start_without_schemas(1)
        self.registry.schemas += missing
        self.check_recovery(host)

    def soak_a_registry_with_other_schemas_pauses_until_the_url_is_corrected(self):
        self.produce(self.framed("\x02", '"long"'), self.framed("\x04", '"long"'))
        right_url = self.enterContext(self.registry.serve())
        self.registry = FakeRegistry()
        self.registry.register("any", {"schema": '"double"'})
        host, _ = self.start_without_schemas(1)
        host.stop()
        host.edit("schema_registry = ", f'schema_registry = "{right_url}" # ')
        self.check_recovery(host.start())
        host.stop()
        self.produce(record("42", frame(999, "?")))
        host.start().until("the stray record fails", lambda: host.items("events?outcome=failed"))

    def soak_records_of_a_deleted_schema_can_be_dead_lettered(self):
        self.produce(*[self.framed("\x02", '"long"')] * 20)
        host, _ = self.start_without_schemas(0)
        host.stop()
        host.edit("{ url", "{ dead_letter_unknown = true, url")
        host.start().until("all are dead letters", lambda: len(host.items("dead-letters")) == 20)

    def soak_outages_pause_reading(self):
        host = self.secure_host()
        self.assertEqual(host.findings("error"), "")
        self.registry.failure = 503
        self.assertIn("503", host.findings("error"))
        host.start()
        for status in (503, 429, 403, 404, 302, 200):
            self.registry.failure = status
            host.until(f"{status} is reported", lambda status=status: f"with {status}" in str(host.problems()))
        self.registry.failure = None
        self.check_recovery(host)
        host.until_caught_up()
        host.edit(f'"{DIRECTORY}/ca.pem"', "")
        self.assertIn("add its CA to `ca_files`", host.findings("error"))

    def soak_apicurio_registry(self):
        directory = DIRECTORY / "apicurio"
        directory.mkdir()
        subprocess.run(["tar", "xf", *install_soak_jars().glob("apicurio*.tar.gz")], cwd=directory, check=True)
        port = free_port()
        options = [*QUICK_START, "-Dquarkus.http.host=127.0.0.1", f"-Dquarkus.http.port={port}"]
        log = directory / "log"
        self.enterContext(running(["java", *options, "-jar", *directory.glob("*.jar")], log))
        until("the registry listens", lambda: "Listening on" in log.read_text(), log.read_text)
        url = f"http://127.0.0.1:{port}/apis/ccompat/v6"
        self.produce(record("42", frame(999, "?")))
        host = self.check_cases(url, serialize(url, self.name, "avro", "json"))
        self.assertEqual(host.findings("error"), "")
