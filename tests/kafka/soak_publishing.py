"""Delayed messages, schedules and webhooks reach a topic through the outbox."""

import http.client
import json
import shutil
import time

from hosts import MIRROR
from java_client import Tail
from servers import KafkaTestCase, create_database

SENDERS = """inbox = true
[[schedule]]
name = "tick"
cron = "* * * * * *"
entity = "{ticks}"
type = "Tick"
session = "s"
[[ingress]]
name = "hook"
entity = "{source}"
verify.token = "header:x-token"
secret = "file:token.txt"
id_from = "json:/id"
type_from = "json:/type"
session_from = "json:/id"
"""
TOKEN = "the-token-of-the-webhook"


class Publishing(KafkaTestCase):
    def setUp(self):
        super().setUp()
        self.output = Tail(self.java, f"{self.name}-out")
        self.java.create(self.name, 1)
        self.java.create(self.output.topic, 1)

    def scripted_host(self, database=None):
        more = 'inbox = true\nhandlers = ["conformance"]\n[handler.conformance]\n'
        more += 'grant = ["state", "config", "http:127.0.0.1:1"]'
        host = self.host('start = "earliest"', more, database=database, topics=[self.output.topic])
        shutil.copy(MIRROR.with_name("conformance-rust.wasm"), host.directory / "handlers/conformance.wasm")
        return host.start()

    def test_an_overdue_message_without_a_destination_is_reported_and_sent_later(self):
        host = self.scripted_host()
        call = ["call", self.name, "--session", "s", "--type", "Conformance", "--body"]
        host.run(*call, '{"steps": []}')
        step = {"op": "schedule", "entity": self.output.topic, "event_type": "T", "message_id": "late"}
        host.run(*call, json.dumps({"steps": [step | {"at": int(time.time() + 15) * 1000}]}))
        host.until("it is listed", lambda: host.items("scheduled"))
        host.stop()
        host.edit("\ntopics =", "\n# topics =")
        host.environment["SPRAG_HOST__STALL_AFTER"] = "1s"
        host.start().until("it is reported", lambda: "delayed message is due" in str(host.failing_checks()))
        host.stop()
        host.edit("# topics", "topics")
        host.start().until("it arrives", lambda: self.ids() == ["late"])

    def test_forget_erases_the_delayed_messages_of_a_renamed_endpoint(self):
        host = self.scripted_host()
        step = {"op": "schedule", "entity": self.output.topic, "event_type": "T", "at": int(time.time() + 3600) * 1000}
        host.run("call", self.name, "--session", "s", "--type", "Conformance", "--body", json.dumps({"steps": [step]}))
        host.until("it is held", lambda: host.items("scheduled") and not host.items("outbox"))
        host.stop()
        host.edit(f'name = "{self.name}"', 'name = "renamed"')
        self.assertEqual(len(host.start().items("scheduled")), 1)
        host.command("forget", "--session=s", "--reason=test", "--yes")
        self.assertEqual(host.items("scheduled"), [])

    def test_delayed_messages_survive_a_kill_and_arrive_once_in_order(self):
        database = create_database(self.name)
        hosts = [self.scripted_host(database) for _ in range(2)]
        message = {"entity": self.output.topic, "event_type": "T"}
        send = ["send", f"{self.name}.inbound", "--session", "s", "--type", "Conformance", "--wait", "--timeout", "5m"]
        hosts[0].command(*send, "--body", '{"steps": []}')
        due = time.time() + 15
        steps = [message | {"op": "publish", "message_id": "now"}]
        steps += [message | {"op": "schedule", "at": int(due * 1000), "message_id": str(it)} for it in range(81)]
        hosts[0].command(*send, "--body", json.dumps({"steps": steps}))
        hosts[0].until("the messages are held", lambda: not hosts[0].items("outbox"))
        *_, last = hosts[1].items("scheduled?limit=100")
        cancelled = hosts[1].run("scheduled", "cancel", self.output.topic, str(last["sequence_number"]))
        self.assertEqual((last["message_id"], cancelled.returncode), ("80", 0), cancelled.stderr)
        hosts[0].kill()
        hosts[0].start()
        hosts[0].until("a delayed message arrives", lambda: len(self.output.read()) > 1)
        self.assertGreaterEqual(time.time(), due)
        hosts[0].until("all have arrived", lambda: len(self.output.read()) > 80 and not hosts[0].items("outbox"))
        self.assertEqual(self.ids(), ["now", *map(str, range(80))])

    def test_a_schedule_and_a_webhook_send_to_topics(self):
        senders = SENDERS.format(ticks=self.output.topic, source=self.name)
        host = self.host('start = "earliest"', senders, topics=[self.name, self.output.topic])
        (host.directory / "token.txt").write_text(TOKEN)
        host.start()
        for event in ["1", "1", "2"]:
            connection = http.client.HTTPConnection("127.0.0.1", host.port)
            connection.request("POST", "/ingress/hook", json.dumps({"id": event, "type": "Paid"}), {"x-token": TOKEN})
            self.assertEqual(connection.getresponse().status, 200)
            connection.close()
        self.assertCountEqual([it["session"] for it in self.ledger.wait_for(2, host)], ["1", "2"])
        host.until("three times are sent", lambda: len(self.output.read()) >= 3)
        ids = self.ids()
        self.assertEqual(ids, sorted(set(ids)))

    def test_a_schedule_belongs_to_the_endpoint_that_reads_its_topic(self):
        host = self.host('start = "earliest"', SENDERS.format(ticks=self.name, source=self.name), topics=[self.name])
        (host.directory / "token.txt").write_text(TOKEN)
        self.assertEqual([it["name"] for it in host.start().items(f"schedules?endpoint={self.name}")], ["tick"])

    def ids(self):
        return [it["headers"]["id"] for it in self.output.read()]
