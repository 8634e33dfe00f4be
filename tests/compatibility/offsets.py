"""Leaves the offsets of a topic, with records that are completed, failed, parked and queued.

tests/kafka/test_compatibility.py continues from there.
"""

import json
import shutil
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from java_client import JavaClient, record
from local_kafka import Cluster
from release import Host, configured, run, running_host, wait_until
from scenario import PAST, wait_for_outcomes

# Each key has its own partition. The last one stays empty.
KEYS = ["completed", "blocked", "queued", "empty"]


def order(key: str, label: str, action: str = "") -> dict[str, Any]:
    return record(key, json.dumps({"label": label, "action": action}), partition=KEYS.index(key))


BEFORE_PAUSE = [
    *(order("completed", label) for label in "1234"),
    order("blocked", "1"),
    order("blocked", "2", "fail"),
    order("blocked", "3"),
    order("queued", "1"),
]
AFTER_PAUSE = [order("queued", "2")]


def wait_until_stored(host: Host) -> None:
    def offsets() -> Counter[int]:
        partitions = host.get("/api/offsets")["items"][0]["partitions"]
        return Counter({partition["partition"]: partition["offset"] for partition in partitions})

    expected = Counter(item["partition"] for item in BEFORE_PAUSE + AFTER_PAUSE)
    wait_until("all records to be stored", lambda: offsets() == expected)


@contextmanager
def host_with_offsets(sprag: Path, handlers: Path) -> Iterator[Host]:
    """Yields an idle host, and writes recorded.json."""
    shutil.unpack_archive(handlers)
    Path("handlers/prices.wasm").unlink()
    with Cluster(Path.cwd()) as kafka, JavaClient(kafka.address, Path("java.log")) as java:
        java.create("orders", len(KEYS))
        java.produce("orders", BEFORE_PAUSE)
        with configured("broker.invalid:9092", kafka.address), running_host(sprag, PAST, outages=["orders"]) as host:
            wait_for_outcomes(host, completed=6, failed=1, deferred=1)
            run(sprag, "endpoints", "pause", "orders", "--reason", "upgrade")
            java.produce("orders", AFTER_PAUSE)
            wait_until_stored(host)
            ids = {"cluster_id": kafka.id, "topic_id": java("topic_id", "orders")}
            recorded = {**ids, "records": BEFORE_PAUSE + AFTER_PAUSE}
            Path("recorded.json").write_text(json.dumps(recorded, indent=1))
            yield host
            wait_for_outcomes(host, completed=6, failed=1, deferred=1)
