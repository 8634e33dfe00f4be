"""Leaves the position of a Service Bus connector, for tests/tests/compatibility/connector.rs.

The position lists the stored messages that the broker may still deliver. Of the session's three messages, the first two
have run, and the third is stored at a paused endpoint. The directory `broker` has the broker's data from before that
message was read, as if its completion had been lost.

Both hosts use the real clock, because the broker checks when a client's token expires.
"""

import json
import shutil
from collections.abc import Iterator
from contextlib import ExitStack, chdir, contextmanager
from pathlib import Path

from release import Host, configured, run, started_host, wait_until
from scenario import wait_for_outcomes

KEY = "the key of the recorded broker"


@contextmanager
def running_broker(sprag: Path) -> Iterator[Host]:
    """Runs the broker in its directory, and points the current directory's configuration to it."""
    with ExitStack() as stack:
        with chdir("broker"):
            broker = stack.enter_context(started_host(sprag, {}))
            addresses = json.loads(Path(".sprag/host.json").read_text())
        credentials = f"SharedAccessKeyName=admin;SharedAccessKey={KEY};UseDevelopmentEmulator=true"
        Path("connection.txt").write_text(f"Endpoint=sb://{addresses['amqp']};{credentials}")
        stack.enter_context(configured("ADMINISTRATION_PORT", addresses["administration"].rsplit(":", 1)[1]))
        yield broker


def send(sprag: Path, label: str) -> None:
    body = json.dumps({"label": label})
    with chdir("broker"):
        run(sprag, "send", "orders", "--type", "Order", "--session", "remote", "--id", label, "--body", body)


def wait_until_read(broker: Host) -> None:
    wait_until("the broker's queue to be empty", lambda: not broker.get("/api/peek?entity=orders")["items"])


def leave_position(sprag: Path, handlers: Path) -> None:
    shutil.unpack_archive(handlers)
    Path("handlers/prices.wasm").unlink()
    Path("broker").mkdir()
    shutil.copyfile(Path(__file__).with_name("broker.toml"), "broker/sprag.toml")
    Path("broker/key.txt").write_text(KEY)

    with running_broker(sprag) as broker:
        run(sprag, "topology", "apply")
        with started_host(sprag, {}) as host:
            send(sprag, "1")
            send(sprag, "2")
            wait_for_outcomes(host, completed=2)
            wait_until_read(broker)
            run(sprag, "endpoints", "pause", "orders", "--reason", "upgrade")
        send(sprag, "3")

    shutil.copytree("broker", "unread")
    with running_broker(sprag) as broker, started_host(sprag, {}):
        wait_until_read(broker)
    shutil.rmtree("broker")
    Path("unread").rename("broker")
