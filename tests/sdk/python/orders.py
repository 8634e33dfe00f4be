"""Two PostgreSQL hosts run samples/orders from Service Bus in connector mode, under kills and lost locks.

The broker is a third host, which emulates Azure's Standard tier. SPRAG_COMMAND is the path of the binary.
"""

import json
import os
import random
import secrets
import shutil
import signal
import subprocess
import tempfile
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from threading import Event

from azure.servicebus import ServiceBusClient, ServiceBusMessage, ServiceBusReceiveMode
from local_kafka import free_port
from postgres import start_postgres
from processes import ROOT, request, serve, start_host

COMMAND = os.environ["SPRAG_COMMAND"]
SAMPLE = ROOT / "samples/orders"
ORDERS = 500
NOTES = 3
LOCK_SECONDS = 5
FAULTS = ["kill 0", "kill 1", "kill 0 1", "freeze 0", "freeze 1", "freeze 0 1", "kill 0", "kill 1", "broker", "broker"]
AMQP = free_port()
ADMINISTRATION = free_port()
PROVIDERS = free_port()
KEY = secrets.token_hex()
BUS = f"Endpoint=sb://127.0.0.1:{AMQP};SharedAccessKeyName=k;SharedAccessKey={KEY};UseDevelopmentEmulator=true"

BROKER_CONFIG = f"""
queue = [
    {{ name = "orders", requires_session = true, lock_duration = "{LOCK_SECONDS}s" }},
    {{ name = "results", requires_session = true, duplicate_window = "1h" }},
]
[embedded]
emulate = "standard"
listen = "127.0.0.1:{AMQP}"
administration = "127.0.0.1:{ADMINISTRATION}"
keys = [{{ name = "k", key = "env:KEY" }}]
"""
HOST_CONFIG = f"""
host.engine = "main"
store.main = {{ kind = "postgres", url = "env:DATABASE" }}
servicebus.azure = {{ connection = "env:BUS", administration_port = {ADMINISTRATION} }}

[[endpoint]]
name = "orders"
source = {{ transport = "azure", queue = "orders", mode = "connector", lock_duration = "{LOCK_SECONDS}s" }}
inbox = false
publish = ["orders.inbound", "results"]

[handler.h]
grant = ["state", "http:127.0.0.1:{PROVIDERS}"]
config.inventory = "http://127.0.0.1:{PROVIDERS}/inventory"
config.payment = "http://127.0.0.1:{PROVIDERS}/payment"
config.carrier = "http://127.0.0.1:{PROVIDERS}/carrier"
"""
# Each effect counts itself in the order's state, so a repeated one shows even if its message is deduplicated.
REPORT = """
import { publish } from "./sprag/index.js";
import * as state from "./sprag/state.js";

export function report(subject, effect) {
  const [order] = /order-\\d+/.exec(JSON.stringify(subject));
  const number = (state.getJson(order) ?? 0) + 1;
  state.setJson(order, number);
  publish({ entity: "results", eventType: "Effect", sessionId: order, json: [number, effect] });
}
"""
NOTE_HANDLER = "  Note(message) { report(message.json(), message.json().text); },\n"


def build_handler(directory):
    """The sample, which also publishes each request that it makes and each `Note`."""
    source = shutil.copytree(SAMPLE / "src/orders", directory / "orders")
    (source / "report.js").write_text(REPORT)
    for name, anchor, addition in [
        ("providers.ts", "  return response.success()", "  report(json, path);\n"),
        ("handler.ts", "  ShipParcel:", NOTE_HANDLER),
    ]:
        text = (source / name).read_text().replace('("orders", {', '("orders.inbound", {')
        assert text.count(anchor) == 1, name
        (source / name).write_text('import { report } from "./report.js";\n' + text.replace(anchor, addition + anchor))
    subprocess.run([COMMAND, "build", source, "--out", directory], check=True)
    return directory / "orders.wasm"


class Node:
    """A host that keeps its directory across kills."""

    def __init__(self, stack, directory, config, handler=None, database=""):
        self.directory = directory
        self.database = database
        self.running = stack.enter_context(ExitStack())
        (directory / "handlers").mkdir(parents=True)
        (directory / "sprag.toml").write_text(config)
        if handler:
            shutil.copy(handler, directory / "handlers/h.wasm")
        self.start()

    def start(self):
        (self.directory / ".sprag/host.json").unlink(missing_ok=True)
        command = [COMMAND, "run", "--config", self.directory / "sprag.toml"]
        host = start_host(command, self.directory, KEY=KEY, BUS=BUS, DATABASE=self.database)
        self.host = self.running.enter_context(host)
        self.host.server.wait_until(lambda: self.get("/readyz"))

    def get(self, path):
        return request(self.host.port, path, token=self.host.token)

    def items(self, path):
        return json.loads(self.get(f"/api/{path}"))["items"]


def kill(nodes):
    for node in nodes:
        node.running.close()
    for node in nodes:
        node.start()


def freeze(nodes):
    for node in nodes:
        node.host.server.process.send_signal(signal.SIGSTOP)
    # The length of the fault: their locks expire.
    time.sleep(LOCK_SECONDS + 2)
    for node in nodes:
        node.host.server.process.send_signal(signal.SIGCONT)


def is_accepted(number):
    return number % 5 != 0


def expected_requests(number):
    return ["reservations", "charges", "bookings"] if is_accepted(number) else ["reservations", "releases"]


def message(number, event_type, **body):
    order = f"order-{number}"
    text = json.dumps({"id": order, **body})
    return ServiceBusMessage(text, session_id=order, subject=event_type, content_type="application/json")


def send(numbers, halfway):
    with ServiceBusClient.from_connection_string(BUS) as client, client.get_queue_sender("orders") as sender:
        for number in numbers:
            # The second item is sold out, so each order waits for its signal.
            order = message(number, "PlaceOrder", items=["book", "piano"], card="tok_visa", country="DE")
            sender.send_messages([order, message(number, "Note", text="note 0")])
        halfway.set()
        for number in numbers:
            notes = [message(number, "Note", text=f"note {index}") for index in range(1, NOTES)]
            sender.send_messages([*notes, message(number, "CustomerDecided", accept=is_accepted(number))])


def send_under_faults(broker, hosts):
    faults = random.Random(os.environ["SPRAG_SEED"]).sample(FAULTS, len(FAULTS))
    with ThreadPoolExecutor() as pool:
        for index, fault in enumerate(faults):
            halfway = Event()
            sending = pool.submit(send, range(index, ORDERS, len(faults)), halfway)
            sending.add_done_callback(lambda _, event=halfway: event.set())
            halfway.wait()
            kind, *targets = fault.split()
            if kind == "broker":
                # Its locks are in memory.
                sending.result()
                kill([broker])
            else:
                {"kill": kill, "freeze": freeze}[kind]([hosts[int(target)] for target in targets])
                sending.result()
            # The next fault should find a connector that holds locks.
            started = f"workflows?session=order-{index}&status=completed"
            hosts[0].host.server.wait_until(lambda path=started: hosts[0].items(path), 0.25)


def check_results(number):
    requests = expected_requests(number)
    notes = [f"note {index}" for index in range(NOTES)]
    mode = ServiceBusReceiveMode.RECEIVE_AND_DELETE
    results = []
    with (
        ServiceBusClient.from_connection_string(BUS) as client,
        client.get_queue_receiver("results", session_id=f"order-{number}", receive_mode=mode) as receiver,
    ):
        while len(results) < len(requests) + NOTES:
            received = receiver.receive_messages(max_wait_time=120)
            assert received, f"order {number} has only {results}"
            results += [json.loads(str(it)) for it in received]
        assert not receiver.peek_messages(), f"order {number} has more than {results}"
    assert [count for count, _ in results] == list(range(1, len(results) + 1)), (number, results)
    # The first step may run before or after any note. The others wait for the signal, which follows the notes.
    effects = [effect for _, effect in results]
    assert [it for it in effects if it != "reservations"] == notes + requests[1:], (number, results)
    assert effects.index("reservations") <= NOTES, (number, results)


def main():
    print(f"     SPRAG_SEED={os.environ['SPRAG_SEED']}", flush=True)
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        handler = build_handler(directory)
        command = ["node", SAMPLE / "fake-providers.mjs"]
        providers = stack.enter_context(serve(command, directory / "effects", {"PROVIDERS_PORT": str(PROVIDERS)}))
        database = stack.enter_context(start_postgres())
        broker = Node(stack, directory / "broker", BROKER_CONFIG)
        hosts = [Node(stack, directory / name, HOST_CONFIG, handler, database) for name in "ab"]

        send_under_faults(broker, hosts)
        # The SDK takes about a second to open and close a receiver.
        with ThreadPoolExecutor(20) as pool:
            list(pool.map(check_results, range(ORDERS)))
        # A request with a new key would be printed again.
        effects = providers.log.read_text().splitlines()[1:]
        assert [line for line, count in Counter(effects).items() if count > 1] == []
        assert len(effects) == sum(len(expected_requests(number)) for number in range(ORDERS))
        for outcome in ("failed", "dead-lettered"):
            assert hosts[0].items(f"events?outcome={outcome}") == []
    print(f"ok   {ORDERS} orders with {len(effects)} requests, under {len(FAULTS)} faults")


main()
