"""Runs a client while its broker is killed and its connections are cut.

    python faults.py BROKER COMMAND...

BROKER is the program of host/azure/gateway/examples/broker.rs. COMMAND gets a connection string in SPRAG_SERVICEBUS that leads through a
proxy. The exit code is the client's.

The client prints `ready` after each round of traffic, and keeps sending while it waits for a line on its input. Each `ready` is answered with one
fault and an empty line. The end of the input means that the faults are over. SPRAG_SEED sets their order.

With SPRAG_SOAK, faults occur at random intervals for that many seconds instead, and the client gets the duration in SPRAG_SECONDS.
"""

import contextlib
import os
import random
import selectors
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time

ENTITIES = ["queue:soak,lock=5,deliveries=1000", "queue:soak-sessions,sessions,lock=5,deliveries=1000"]
FAULTS = ["kill", "kill", "cut", "cut"]
# The longest time, in seconds, that a client may take for one round of traffic or for its final checks.
HANG_LIMIT = 150
# Timed faults start after this much traffic. An SDK that is cut off during its first handshake can hang for the whole run.
WARM_UP_BYTES = 300_000
KEY = "SharedAccessKeyName=RootManageSharedAccessKey;SharedAccessKey=SAS_KEY_VALUE;UseDevelopmentEmulator=true;"


class Broker:
    def __init__(self, program, folder):
        self.program, self.folder, self.port, self.process = program, folder, 0, None

    def start(self):
        # A client that does not say how long it waits for a session is answered after 5 s.
        command = [self.program, self.folder, "0", "--keys", "--session-wait", "5", *ENTITIES]
        self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        line = self.process.stdout.readline()
        if not line.startswith("ready "):
            raise SystemExit(f"the broker did not start: {line!r}")
        self.port = int(line.split()[1])

    def kill(self):
        # Another process may take the port.
        self.port = 0
        self.process.send_signal(signal.SIGKILL)
        self.process.wait()


class Way:
    """Passes bytes between clients and the broker, until it is cut."""

    def __init__(self, broker):
        self.broker, self.pairs, self.lock = broker, set(), threading.Lock()
        self.forwarded_bytes = 0
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.port = self.listener.getsockname()[1]
        threading.Thread(target=self.accept, daemon=True).start()

    def accept(self):
        while True:
            client, _ = self.listener.accept()
            try:
                server = socket.create_connection(("127.0.0.1", self.broker.port), timeout=5)
            except OSError:
                client.close()
                continue
            for end in (client, server):
                end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                end.settimeout(None)
            pair = (client, server)
            with self.lock:
                self.pairs.add(pair)
            threading.Thread(target=self.carry, args=(pair,), daemon=True).start()

    def carry(self, pair):
        client, server = pair
        with selectors.DefaultSelector() as selector:
            selector.register(client, selectors.EVENT_READ, server)
            selector.register(server, selectors.EVENT_READ, client)
            try:
                while True:
                    for key, _ in selector.select():
                        data = key.fileobj.recv(65536)
                        if not data:
                            return
                        key.data.sendall(data)
                        self.forwarded_bytes += len(data)
            except (OSError, ValueError):
                pass
            finally:
                self.end(pair)

    def end(self, pair):
        with self.lock:
            self.pairs.discard(pair)
        for end in pair:
            try:
                end.shutdown(socket.SHUT_RDWR)
            except OSError:
                pass
            end.close()

    def cut(self):
        with self.lock:
            pairs = list(self.pairs)
        for pair in pairs:
            for end in pair:
                try:
                    # Wakes the one who carries, who closes both.
                    end.shutdown(socket.SHUT_RDWR)
                except OSError:
                    pass


def inject(fault, broker, way):
    if fault == "kill":
        broker.kill()
        broker.start()
    else:
        way.cut()


def counted_faults(client, chance):
    faults = chance.sample(FAULTS, len(FAULTS))
    for line in client.stdout:
        signal.alarm(HANG_LIMIT)
        if line != "ready\n":
            print(line, end="", flush=True)
        elif faults:
            yield faults.pop()
            print(file=client.stdin, flush=True)
        else:
            client.stdin.close()


def timed_faults(client, chance, way, seconds):
    while way.forwarded_bytes < WARM_UP_BYTES and client.poll() is None:
        time.sleep(0.05)
    signal.alarm(HANG_LIMIT + 6 * seconds)
    until = time.monotonic() + seconds
    while time.monotonic() < until and client.poll() is None:
        time.sleep(chance.uniform(1, 3))
        yield "kill" if chance.random() < 0.4 else "cut"
    client.stdin.close()


def main():
    program, command = sys.argv[1], sys.argv[2:]
    seconds, seed, injected = int(os.environ.get("SPRAG_SOAK") or 0), os.environ["SPRAG_SEED"], []
    print(f"     SPRAG_SEED={seed}", flush=True)
    chance = random.Random(seed)
    signal.signal(signal.SIGALRM, lambda *_: sys.exit(f"FAIL {' '.join(command)} hangs after {len(injected)} faults"))
    signal.alarm(HANG_LIMIT)
    with tempfile.TemporaryDirectory() as folder, contextlib.ExitStack() as clean_up:
        broker = Broker(program, folder)
        clean_up.callback(broker.kill)
        broker.start()
        way = Way(broker)
        environment = {**os.environ, "SPRAG_SERVICEBUS": f"Endpoint=sb://127.0.0.1:{way.port};{KEY}", "SPRAG_SECONDS": str(seconds)}
        client = subprocess.Popen(command, env=environment, text=True, stdin=subprocess.PIPE, stdout=None if seconds else subprocess.PIPE)
        clean_up.callback(client.kill)
        for fault in timed_faults(client, chance, way, seconds) if seconds else counted_faults(client, chance):
            inject(fault, broker, way)
            injected.append(fault)
        code = client.wait()
    print(f"     {injected.count('kill')} kills, {injected.count('cut')} cuts", flush=True)
    return code if injected else "FAIL the client ended before the first fault"


sys.exit(main())
