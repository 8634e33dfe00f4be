"""Runs `sprag dev` for a suite. SPRAG_COMMAND is the path of the binary."""

import atexit
import contextlib
import json
import os
import signal
import subprocess

from scenario import PATIENCE, until

COMMAND = os.environ["SPRAG_COMMAND"]


class Host:
    """`sprag dev` in a folder with one handler, on free ports."""

    def __init__(self, folder):
        self.folder = folder
        self.file = folder / ".sprag" / "host.json"
        self.file.unlink(missing_ok=True)
        ports = ["--console", "127.0.0.1:0", "--amqp", "127.0.0.1:0", "--administration", "off"]
        log = open(folder / "log", "a")
        self.process = subprocess.Popen([COMMAND, "dev", str(folder), *ports], stdout=log, stderr=log)
        atexit.register(self.process.kill)
        self.amqp = until("the host is ready", self.address)

    def address(self):
        assert self.process.poll() is None, (self.folder / "log").read_text()
        with contextlib.suppress(FileNotFoundError):
            return json.loads(self.file.read_text())["amqp"]

    def connection(self):
        key = "SharedAccessKeyName=RootManageSharedAccessKey;SharedAccessKey=SAS_KEY_VALUE"
        return f"Endpoint=sb://{self.amqp};{key};UseDevelopmentEmulator=true;"

    def events(self):
        return self.query("events", "--limit", "1000")["items"]

    def query(self, *arguments):
        listed = [COMMAND, *arguments, "--json", "--dir", str(self.folder)]
        return json.loads(subprocess.run(listed, check=True, capture_output=True, text=True).stdout)

    def completed(self):
        return [event["event_id"] for event in self.events() if event["outcome"] == "completed"]

    def end(self, how=signal.SIGTERM):
        self.process.send_signal(how)
        return self.process.wait(timeout=PATIENCE)
