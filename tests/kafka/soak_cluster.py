"""Three brokers and two cells under kills, freezes, lease takeovers and leader changes.

A cell forwards each order to the topic `transfers` under another key, so that most transfers cross to the other cell.
`orders` has no inbox. `transfers` has one, because the outbox can repeat a record.
"""

import os
import random
import shutil
import signal
import subprocess
import threading
import time
import unittest
from collections import Counter, defaultdict
from concurrent.futures import ThreadPoolExecutor
from operator import itemgetter
from pathlib import Path

from hosts import SPRAG, SPRAG_WITHOUT_KAFKA, Host, Ledger, cluster, endpoint
from java_client import JavaClient, Tail, record, until
from local_kafka import Cluster
from servers import DIRECTORY, create_database

FAULTS = 30 * int(os.environ.get("SPRAG_SOAK", "1"))
SEED = int(os.environ.get("SPRAG_SEED") or random.randrange(1 << 32))
KEYS = 60
LEASE_SECONDS = 4


class Faults:
    def __init__(self, kafka, java, hosts):
        self.kafka = kafka
        self.java = java
        self.hosts = hosts
        self.random = random.Random(SEED)

    def kill_host(self):
        host = self.random.choice(self.hosts)
        host.kill()
        host.start()

    def restart_host(self):
        host = self.random.choice(self.hosts)
        host.stop()
        host.start()

    def freeze_host(self):
        host = self.random.choice(self.hosts)
        host.freeze()
        time.sleep(self.random.uniform(0.5, 2 * LEASE_SECONDS))
        host.thaw()

    def leader(self):
        return self.kafka.brokers[self.random.choice([it for it in self.java.leaders("orders") if it > 0]) - 1]

    def until_replaced(self, broker):
        until("the leaders change", lambda: not {broker.node, -1} & set(self.java.leaders("orders")))

    def kill_leader(self):
        broker = self.leader()
        broker.kill()
        self.until_replaced(broker)
        host = self.hosts[0]
        host.until(
            "the dead broker is reported", lambda: f"broker {broker.node}" in host.problems().get("broker-down", "")
        )
        broker.start()
        broker.wait_until_started()

    def freeze_leader(self):
        broker = self.leader()
        broker.process.send_signal(signal.SIGSTOP)
        time.sleep(self.random.uniform(1, 12))
        broker.process.send_signal(signal.SIGCONT)

    def elect_preferred_leaders(self):
        self.java("elect_preferred")

    def inject(self):
        kinds = [self.kill_host] * 3 + [self.freeze_host] * 3 + [self.restart_host]
        kinds += [self.kill_leader, self.freeze_leader, self.elect_preferred_leaders]
        plan = [kinds[index % len(kinds)] for index in range(FAULTS)]
        self.random.shuffle(plan)
        for fault in plan:
            fault()
            time.sleep(self.random.uniform(0, 2))
        return Counter(fault.__name__ for fault in plan)


class Soak(unittest.TestCase):
    def start_cell(self, kafka, name, partitions, database, size):
        source = (
            f'start = "earliest", partitions = "{partitions}", lock_duration = "{LEASE_SECONDS}s", max_backlog = 200'
        )
        # A message that is in flight at each of several kills is no poison here.
        source += ", max_delivery_count = 1000"
        config = cluster(kafka.address, ["transfers", "orders-seen", "transfers-seen"])
        handlers = 'handlers = ["mirror"]'
        config += endpoint("orders", source, f"{handlers}\ninbox = false") + endpoint("transfers", source, handlers)
        hosts = [Host(DIRECTORY / f"{name}{index}", config, database) for index in range(size)]
        for host in hosts:
            self.addCleanup(host.kill)
            host.start()
        return hosts

    def produce(self, client, stop):
        produced = []
        while not stop.wait(0.25):
            numbers = range(len(produced), len(produced) + 12)
            headers = [[("forward", "transfers"), ("next", f"account{it % 7}")] for it in numbers]
            batch = [record(f"k{it % KEYS}", str(it), *more) for it, more in zip(numbers, headers, strict=True)]
            client.produce("orders", batch, settings={"request.timeout.ms": 5_000})
            produced += batch
        return produced

    def verify_transfers(self, ledger, total, host):
        """An account sees the transfers of each order key in that key's order."""
        entries = ledger.wait_for(total, host)
        self.assertEqual(sorted(int(entry["body"]) for entry in entries), list(range(total)))
        counts = defaultdict(list)
        sequences = defaultdict(list)
        for entry in entries:
            counts[entry["session"]].append(entry["count"])
            sequences[entry["session"], int(entry["body"]) % KEYS].append(int(entry["body"]))
        for numbers in counts.values():
            self.assertEqual(numbers, list(range(1, len(numbers) + 1)))
        for numbers in sequences.values():
            self.assertEqual(numbers, sorted(numbers))

    def test_two_cells_on_three_brokers(self):
        print(f"SPRAG_SEED={SEED}", flush=True)
        kafka = self.enterContext(Cluster(DIRECTORY / "three", 3))
        java, producer = (self.enterContext(JavaClient(kafka.address, DIRECTORY / "java.log")) for _ in range(2))
        for topic in ("orders", "transfers", "orders-seen", "transfers-seen"):
            java.create(topic, 6)
        hosts = self.start_cell(kafka, "north", "0-3", create_database("north"), 2)
        hosts += self.start_cell(kafka, "south", "4-5", None, 1)
        stop = threading.Event()
        with ThreadPoolExecutor(1) as threads:
            producing = threads.submit(self.produce, producer, stop)
            try:
                injected = Faults(kafka, java, hosts).inject()
            finally:
                stop.set()
        produced = producing.result()
        for host in hosts:
            host.until_caught_up()
        ledgers = [Ledger(java, name) for name in ("orders", "transfers")]
        ledgers[0].verify(produced, hosts[0])
        self.verify_transfers(ledgers[1], len(produced), hosts[0])

        def is_drained(host):
            is_read = set(host.offsets("lag", 1)) == {0}
            return is_read and not any(it["active"] for it in host.items("endpoints")) and not host.items("outbox")

        for host in hosts:
            host.until("nothing is left", lambda host=host: is_drained(host))
        self.assertEqual([len(ledger.distinct()) for ledger in ledgers], [len(produced)] * 2)
        takeovers = sum(host.log().count("connector orders is active") for host in hosts[:2])
        self.assertGreater(takeovers, 2)
        repeats = sum(len(ledger.records) - len(produced) for ledger in ledgers)
        print(f"{len(produced)} orders, {dict(injected)}, {takeovers} takeovers, {repeats} repeated under their ids")

    def test_a_source_follows_its_groups_coordinator(self):
        kafka = self.enterContext(Cluster(DIRECTORY / "coordinated", 3))
        java = self.enterContext(JavaClient(kafka.address, DIRECTORY / "java.log"))
        for topic in ("tasks", "tasks-seen"):
            java.create(topic, 1)
        host = Host(DIRECTORY / "follower", cluster(kafka.address, ["tasks-seen"]) + endpoint("tasks"))
        self.addCleanup(host.kill)
        ledger = Ledger(java, "tasks")
        records = []

        def process_a_record():
            records.append(record("k", str(len(records))))
            java.produce("tasks", records[-1:])
            ledger.verify(records, host)
            # Only a survey that has reached the coordinator reports the new offset.
            host.until("the offset is reported", lambda: host.offsets() == [len(records)])

        host.start()
        process_a_record()
        coordinator = kafka.brokers[java.leaders("__consumer_offsets")[0] - 1]
        coordinator.kill()
        host.until_problem("broker-down")
        process_a_record()

        def has_moved_back():
            java("elect_preferred")
            return java.leaders("__consumer_offsets") == [coordinator.node]

        coordinator.start()
        coordinator.wait_until_started()
        until("the first coordinator leads again", has_moved_back)
        process_a_record()
        host.until_caught_up()

    def test_records_that_kafka_has_replaced_stop_the_source(self):
        kafka = self.enterContext(Cluster(DIRECTORY / "restored"))
        java = self.enterContext(JavaClient(kafka.address, DIRECTORY / "java.log"))
        [broker] = kafka.brokers
        for topic in ("logs", "logs-seen"):
            java.create(topic)
        config = cluster(kafka.address, ["logs-seen"])
        host = Host(DIRECTORY / "reader", config + endpoint("logs", more="inbox = {}"))
        # This one has read no record when the partition is truncated.
        newcomer = Host(DIRECTORY / "newcomer", config + endpoint("logs", 'start = "latest", group = "newcomer"'))
        self.addCleanup(host.kill)
        self.addCleanup(newcomer.kill)
        records = [record("k", str(it)) for it in range(9)]
        ledger = Ledger(java, "logs")
        java.produce("logs", records[:2])
        shutil.copytree(broker.directory / "data/logs-0", DIRECTORY / "copy")
        java.produce("logs", records[2:4])
        ledger.wait_for(4, host.start())
        host.stop()
        newcomer.start().until("it begins at the end", lambda: newcomer.offsets() == [4])
        newcomer.stop()

        # The partition loses two records, as after an unclean leader election, and then outgrows the stored offset.
        broker.kill()
        shutil.rmtree(broker.directory / "data/logs-0")
        shutil.move(DIRECTORY / "copy", broker.directory / "data/logs-0")
        broker.start()
        broker.wait_until_started()
        java.produce("logs", records[4:], settings={"client.id": "after the loss"})
        for reader in (newcomer, host):
            self.assertIn("has replaced records", reader.start().until_problem("truncated"))
            self.assertEqual(reader.offsets(), [4])
            self.assertIn("--partitions 0 --to 2`", reader.problems()["truncated"])
        # The records before that offset keep their ids, so the inbox skips them.
        host.command("offsets", "seek", "logs", "--to", "earliest")
        ledger.verify(records, host)

    def test_a_partition_without_a_leader_delays_only_its_own_keys(self):
        kafka = self.enterContext(Cluster(DIRECTORY / "unreplicated", 3))
        java = self.enterContext(JavaClient(kafka.address, DIRECTORY / "java.log"))
        for topic in ("jobs", "jobs-seen"):
            java.create(topic, 3)
        java("create", "copies", partitions=3, replicas=1, config={"min.insync.replicas": 1})
        until("each broker leads a partition", lambda: sorted(java.leaders("copies")) == [1, 2, 3])
        host = Host(DIRECTORY / "copier", cluster(kafka.address, ["jobs-seen", "copies"]) + endpoint("jobs"))
        self.addCleanup(host.kill)
        host.start()
        broker = kafka.brokers[java.leaders("copies")[0] - 1]
        broker.kill()
        problem = 'no leader responds for partition 0 of "copies"'
        host.until("it is reported", lambda: problem in host.failing_checks().get("kafka main", ""))
        self.assertIn(problem, host.findings("error"))

        records = [record(f"k{it % 30}", str(it), ("forward", "copies")) for it in range(90)]
        places = java.produce("jobs", records)
        delayed = {item["key"] for item, (partition, _) in zip(records, places, strict=True) if partition == 0}

        def has_only_delayed_keys():
            rows = host.items("outbox")
            errors = [row["error"] for row in rows if row["error"]]
            is_explained = len(errors) == len(delayed) and all(problem in error for error in errors)
            return is_explained and len(rows) == 3 * len(delayed)

        host.until("the other keys are published", has_only_delayed_keys)
        broker.start()
        broker.wait_until_started()
        tail = Tail(java, "copies")
        host.until("all are published", lambda: len(tail.distinct()) == len(records))
        published = [(it["key"], it["value"]) for it in tail.distinct()]
        expected = [(it["key"], it["value"]) for it in records]
        # The sort is stable, so each key keeps its order.
        self.assertEqual(sorted(published, key=itemgetter(0)), sorted(expected, key=itemgetter(0)))

    def test_the_sample(self):
        run = Path(__file__).resolve().parents[2] / "samples/kafka/run"
        output = subprocess.run([run, "--sprag", SPRAG], check=True, stdout=subprocess.PIPE, text=True).stdout
        subprocess.run([SPRAG_WITHOUT_KAFKA, "test"], cwd=run.parent, check=True, stdout=subprocess.DEVNULL)
        before, after = output.split("resubmitting B1")
        self.assertIn('ada\t{"number":2,"order":"A2"}', before)
        self.assertNotIn("bob\t{", before)
        self.assertIn('bob\t{"number":1,"order":"B1"}\nbob\t{"number":2,"order":"B2"}', after)
