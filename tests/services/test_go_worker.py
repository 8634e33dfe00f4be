"""The worker in Go that the page of the protocol shows. It uses no library of Sprag."""

import os
import re
import shlex
import shutil
import subprocess
import unittest

from combinations import IS_SOAK
from events import new_name
from fixture import until
from hosts import EMBEDDED, Host, needs_host
from resources import SCRATCH
from services import HERE, ROOT

PAGE = (ROOT / "docs/reference/service-protocol.md").read_text()


def read_example(language: str) -> str:
    return re.findall(rf"^```{language}\n(.*?)^```$", PAGE, re.MULTILINE | re.DOTALL)[0]


@needs_host
@unittest.skipUnless(IS_SOAK, "only the soak needs Go")
class GoWorker(unittest.TestCase):
    @classmethod
    def setUpClass(cls) -> None:
        directory = shutil.copytree(HERE / "go", SCRATCH / "go")
        (directory / "main.go").write_text(read_example("go"))
        subprocess.run(["go", "-C", directory, "build", "-mod=readonly", "-o", SCRATCH / "go-worker"], check=True)

    def setUp(self) -> None:
        self.host, self.output = Host(EMBEDDED + read_example("toml")), SCRATCH / new_name()
        self.host.start()
        self.addCleanup(self.host.kill)
        variables = {"SPRAG_URL": f"http://{self.host.address}", "SPRAG_TOKEN": self.host.create_service_token()}
        with self.output.open("w") as output:
            worker = subprocess.Popen([SCRATCH / "go-worker"], env=os.environ | variables, stdout=output)
        self.addCleanup(worker.wait)
        self.addCleanup(worker.kill)

    def test_the_command_of_the_page_has_its_output(self) -> None:
        command, *lines = read_example("console").partition("$ sprag send ")[2].splitlines()
        printed = self.host.print("send", *shlex.split(command))
        self.assertEqual((self.output.read_text() + printed).splitlines(), lines)

    def test_a_backlog_runs_once_across_a_crash_of_the_host(self) -> None:
        ids = [self.host.send("billing", type="Order", body="x" * 100_000) for _ in range(50)]
        until(self.output.read_text)
        self.host.kill()
        self.host.start()
        ids.append(self.host.send("billing", type="Order"))
        self.assertEqual({self.host.await_event(it)["outcome"] for it in ids}, {"completed"})
        self.assertCountEqual(re.findall(r"^Order (\w+): ", self.output.read_text(), re.MULTILINE), ids)
