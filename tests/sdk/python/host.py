"""What PyPI azure-servicebus sends to `sprag dev` reaches a handler, once.

SPRAG_COMMAND is the command, SPRAG_COMPONENT a component that takes any event and succeeds.
"""

import os
import pathlib
import shutil
import signal
import tempfile

from azure.servicebus import ServiceBusClient, ServiceBusMessage

from dev_host import Host
from scenario import end, scenario, until

component = os.environ["SPRAG_COMPONENT"]
SESSIONS = ["anna", "bo", "cy"]


def send(host, ids):
    with ServiceBusClient.from_connection_string(host.connection()) as client:
        with client.get_queue_sender(host.folder.name) as sender:
            for number, name in enumerate(ids):
                message = ServiceBusMessage('{"total": 3}', message_id=name, session_id=SESSIONS[number % 3], subject="OrderPlaced")
                sender.send_messages(message)


with tempfile.TemporaryDirectory() as parent:
    folder = pathlib.Path(parent) / "orders"
    (folder / "handlers").mkdir(parents=True)
    shutil.copy(component, folder / "handlers" / "noop.wasm")
    host = Host(folder)
    ids = [f"m{number}" for number in range(30)]

    @scenario("what an SDK sends is handled")
    def handled():
        send(host, ids)
        until("all are completed", lambda: sorted(host.completed()) == sorted(ids))

    @scenario("the same again, after a kill, does not run again")
    def once():
        global host
        assert host.end(signal.SIGKILL) == -signal.SIGKILL
        host = Host(folder)
        send(host, ids)
        for _ in range(3):
            send(host, ["last"])
        until("the last one is completed", lambda: "last" in host.completed())
        assert sorted(host.completed()) == sorted([*ids, "last"])
        assert all(event["attempts"] == 1 for event in host.events()), host.events()

    @scenario("the host stops while a client is connected")
    def stops():
        with ServiceBusClient.from_connection_string(host.connection()) as client:
            with client.get_queue_sender(folder.name) as sender:
                sender.send_messages(ServiceBusMessage("{}", message_id="at the end", session_id="anna", subject="OrderPlaced"))
                assert host.end() == 0, (folder / "log").read_text()

end()
