"""A workflow's signals keep their order and their times on their way through Kafka."""

import json
import time
from pathlib import Path

from java_client import record, until
from servers import KafkaTestCase, create_database, sql

SUITE = Path(__file__).resolve().parents[2] / "guests/workflows/rust"
TIMEOUT_SECONDS = 15
SIGNALS = ["Item", "Stop", "Item", "Go", "Item"]


class Workflows(KafkaTestCase):
    def test_signals_during_downtime_on_the_embedded_engine(self):
        self.check_downtime(self.host(), "embedded")

    def test_signals_during_downtime_on_postgresql(self):
        sql("CREATE ROLE steps")
        host = self.host(database=create_database(self.name))
        host.edit('kind = "postgres"', 'kind = "postgres", sql_role = "steps"')
        self.check_downtime(host, "db")

    def check_downtime(self, host, database):
        (host.directory / "handlers/mirror.wasm").unlink()
        grants = ["state", f"sql:{database}", "http:api.invalid"]
        host.edit('[handler.mirror]\ngrant = ["state"]', f"[handler.workflows-rust]\ngrant = {json.dumps(grants)}")
        host.edit("inbox = false", 'inbox = { mode = "transaction" }')
        built = host.run("build", SUITE, "--out", "handlers")
        self.assertEqual(built.returncode, 0, built.stderr)
        # Some partitions stay empty.
        self.java.create(self.name, 4)
        host.start()
        receive = {"receive": ["Go", "Stop", "Item"], "timeout": TIMEOUT_SECONDS * 1000}
        for key, count in [("in-time", len(SIGNALS)), ("late", 1)]:
            self.produce(record(key, json.dumps({"seq": [receive] * count}), type="Script"))
        host.until("both wait", lambda: len(host.items("workflows?status=waiting")) == 2)
        too_late = time.time() + TIMEOUT_SECONDS + 0.1
        host.stop()
        for number, signal in enumerate(SIGNALS):
            self.produce(record("in-time", str(number), type=signal), transaction="commit")
        until("the timeouts have passed", lambda: time.time() > too_late)
        self.produce(record("late", "1", type="Go"))
        self.produce(record("late", "2", type="Go"), transaction="abort")

        host.start()
        host.until("both complete", lambda: len(host.items("workflows?status=completed")) == 2)
        for key, expected in [("in-time", [0, 1, 2, 3, 4]), ("late", [None])]:
            detail = json.loads(host.get(f"/api/workflows/detail?session={key}&type=Script"))
            self.assertEqual(json.loads(detail["output"]["text"]), expected)
