"""Reading continues at the offsets that a release stored. tests/compatibility/offsets.py recorded them.

Each test creates the recorded topic again, with the same records. The topic and the cluster have random ids, which
replace those in the recording. The consumer group has no offsets, so a host can only get them from its engine.
"""

import json
import shutil
import sqlite3
import subprocess
import unittest
from contextlib import closing
from pathlib import Path

from hosts import Host
from java_client import record
from servers import DIRECTORY, create_database, shared_kafka, sql

RELEASES = Path(__file__).resolve().parents[1] / "compatibility"
# In the order of their partitions.
KEYS = ["completed", "blocked", "queued", "empty"]


class Compatibility(unittest.TestCase):
    def setUp(self) -> None:
        self.kafka, self.java = shared_kafka()
        self.java.create("orders", len(KEYS))
        self.addCleanup(self.java.delete, "orders")
        self.topic_id = self.java("topic_id", "orders")
        self.host = Host(DIRECTORY / self.id(), "")
        self.addCleanup(self.host.kill)

    def test_reading_resumes_from_a_0_5_0_data_directory(self) -> None:
        self.resume_from_data_directory("0.5.0")

    def test_reading_resumes_from_a_0_5_0_postgresql_engine(self) -> None:
        self.resume_from_postgresql("0.5.0")

    def soak_reading_resumes_after_restoring_and_moving_a_0_5_0_backup(self) -> None:
        self.resume_from_moved_backup("0.5.0")

    def test_reading_resumes_from_a_0_4_0_data_directory(self) -> None:
        self.resume_from_data_directory("0.4.0")

    def soak_reading_resumes_from_a_0_4_0_postgresql_engine(self) -> None:
        self.resume_from_postgresql("0.4.0")

    def soak_reading_resumes_after_restoring_and_moving_a_0_4_0_backup(self) -> None:
        self.resume_from_moved_backup("0.4.0")

    def resume_from_data_directory(self, release: str) -> None:
        self.unpack(release, "embedded")
        self.replace_ids(".sprag/engine.db")
        self.upgrade()
        self.resume()

    def resume_from_moved_backup(self, release: str) -> None:
        self.unpack(release, "backup")
        self.replace_ids("backup.db")
        self.run_command("restore", "backup.db", "--tokens", "keep")
        self.upgrade()
        self.configure_postgres(f"moved_{release.replace('.', '_')}")
        self.run_command("move")
        shutil.rmtree(self.host.directory / ".sprag")
        self.resume()

    def resume_from_postgresql(self, release: str) -> None:
        self.unpack(release, "postgres")
        name = f"released_{release.replace('.', '_')}"
        url = self.configure_postgres(name)
        dump = (self.host.directory / "dump.sql").read_text().replace("fixture_handlers", name)
        for recorded, current in self.changed_ids():
            self.assertIn(recorded.encode().hex(), dump)
            dump = dump.replace(recorded.encode().hex(), current.encode().hex())
        psql = ["psql", "--no-psqlrc", "--single-transaction", "--set=ON_ERROR_STOP=1", "--file=-", url]
        subprocess.run(psql, input=dump, text=True, check=True, stdout=subprocess.DEVNULL)
        self.upgrade()
        self.resume()

    def soak_a_replaced_consumers_expired_offsets_stop_the_upgrade(self) -> None:
        self.unpack("0.4.0", "embedded")
        self.replace_ids(".sprag/engine.db")
        self.host.edit('"earliest"', '"committed"')
        self.upgrade()
        self.java.produce("orders", [record("empty", "{}", partition=3)])
        self.assertIn("--partitions 3 --to stored", self.host.start().until_problem("group-expired"))
        self.assertEqual(self.host.offsets(), [4, 3, 2, 0])
        self.run_command("offsets", "seek", "orders", "--partitions", "3", "--to", "stored")
        self.host.until_caught_up()
        self.host.stop()
        # The failed and the queued record hold their partitions' offsets.
        self.assertEqual(self.java.group_offsets("orders"), {0: 4, 1: 1, 2: 1, 3: 0})
        self.check_return_after_an_old_hosts_commit()

    def check_return_after_an_old_hosts_commit(self) -> None:
        """The consumer begins after the queued record, where a 0.4.0 host would leave the group."""
        self.java("commit", "orders", group="orders", partition=2, offset=2)
        self.host.start().until_problem("group-ahead")
        seek = ["offsets", "seek", "orders", "--to", "committed"]
        self.assertIn("`--unfinished keep`", self.host.run(*seek).stderr)
        self.run_command(*seek, "--unfinished", "keep")
        self.run_command("endpoints", "resume", "orders")
        self.host.until("the queued record has run", lambda: self.labels()["queued"] == ["1", "2"])

    def extract(self, archive: str, *arguments: str, release: str | None = None) -> None:
        file = RELEASES / (release or self.release) / archive
        subprocess.run(["tar", "-xf", file, *arguments], cwd=self.host.directory, check=True)

    def unpack(self, release: str, storage: str) -> None:
        self.release = release
        shutil.rmtree(self.host.directory / "handlers")
        # The release's own component no longer loads. This is a later build of the same source.
        self.extract("handlers.tar.gz", "handlers/orders.wasm", release="0.6.0")
        self.extract("kafka.tar.xz", "--strip-components=1", storage)
        self.configure_broker()
        self.recorded = json.loads((self.host.directory / "recorded.json").read_text())
        self.java.produce("orders", self.recorded["records"])

    def configure_broker(self) -> None:
        self.host.edit("BROKER" if self.release == "0.4.0" else "broker.invalid:9092", self.kafka.address)
        # The recorded file has two endpoints, so each needs its list.
        self.host.edit("[[endpoint]]\n", '[[endpoint]]\nhandlers = ["orders"]\n')

    def changed_ids(self) -> list[tuple[str, str]]:
        """Pairs of a recorded id and the current one. Release 0.4.0 did not store the cluster's."""
        current = {"topic_id": self.topic_id, "cluster_id": self.kafka.id}
        return [(self.recorded[name], current[name]) for name in current if name in self.recorded]

    def replace_ids(self, file: str) -> None:
        update = "UPDATE state SET value = CAST(replace(value, ?, ?) AS BLOB) WHERE key LIKE 'kafka%/orders/orders'"
        with closing(sqlite3.connect(self.host.directory / file)) as connection, connection:
            for ids in self.changed_ids():
                self.assertGreater(connection.execute(update, ids).rowcount, 0)

    def configure_postgres(self, name: str) -> str:
        """Creates a database and a handler role with this name, and returns the database's URL."""
        url = create_database(name)
        sql(f"CREATE ROLE {name} NOLOGIN")
        (self.host.directory / "database.txt").write_text(url)
        self.extract("kafka.tar.xz", "--strip-components=1", "postgres/sprag.toml")
        self.configure_broker()
        self.host.edit("fixture_handlers", name)
        return url

    def run_command(self, *arguments: str) -> None:
        result = self.host.run(*arguments)
        self.assertEqual(result.returncode, 0, result.stdout + result.stderr)

    def upgrade(self) -> None:
        self.run_command("upgrade", "--apply", "--yes")

    def labels(self) -> dict[str, list[str]]:
        """The handler appends each record's label to a list for its key."""
        return {item["key"]: json.loads(item["preview"]) for item in self.host.items("state?endpoint=orders")}

    def resume(self) -> None:
        # A host that began at the end of the topic would skip these.
        self.java.produce("orders", [record(key, '{"label": "new"}', partition=KEYS.index(key)) for key in KEYS])
        host = self.host.start()
        host.until_caught_up()
        self.assertEqual(host.offsets(), [5, 4, 3, 1])
        self.assertEqual(self.labels(), {"completed": ["1", "2", "3", "4"], "blocked": ["1"], "queued": ["1"]})

        self.run_command("endpoints", "resume", "orders")
        self.run_command("resubmit", "orders-1@1", "--no-wait")
        host.until("the new records have run", lambda: sum("new" in it for it in self.labels().values()) == len(KEYS))
        expected = {
            "completed": ["1", "2", "3", "4", "new"],
            "blocked": ["1", "2", "3", "new"],
            "queued": ["1", "2", "new"],
            "empty": ["new"],
        }
        self.assertEqual(self.labels(), expected)
