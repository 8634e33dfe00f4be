"""The tests of the .NET library that cannot run inside its own process."""

import subprocess
import unittest
from xml.etree import ElementTree
from zipfile import ZipFile

from combinations import LANGUAGES
from fixture import LIMIT, until
from resources import SCRATCH
from services import ROOT, Library, LibraryTestCase


@unittest.skipUnless("dotnet" in LANGUAGES, "SPRAG_SERVICES does not select dotnet")
class Package(unittest.TestCase):
    def test_it_names_no_framework_so_that_it_runs_on_the_base_runtime(self) -> None:
        # The test service's build has restored the project, and has compiled this configuration.
        options = ["--no-restore", "--configuration=Debug", f"--output={SCRATCH}"]
        command = [str(ROOT / "tests/scripts/dotnet"), "pack", str(ROOT / "host/clients/hosting"), *options]
        result = subprocess.run(command, capture_output=True, text=True, timeout=5 * LIMIT)
        self.assertEqual(result.returncode, 0, result.stdout + result.stderr)

        with ZipFile(SCRATCH / "Sprag.Hosting.0.0.0.nupkg") as package:
            nuspec = ElementTree.fromstring(package.read("Sprag.Hosting.nuspec"))
        self.assertEqual([it.get("name") for it in nuspec.findall(".//{*}frameworkReference")], [])
        self.assertEqual([it.get("id") for it in nuspec.findall(".//{*}dependency")], ["Sprag.Client"])


@unittest.skipUnless("dotnet" in LANGUAGES, "SPRAG_SERVICES does not select dotnet")
class ThreadPool(LibraryTestCase):
    def test_a_starved_pool_costs_neither_the_lease_nor_the_connection(self) -> None:
        library = Library("dotnet", "dotnet", {"DOTNET_ThreadPool_ForceMaxWorkerThreads": "2"})
        worker, blocker = self.start_worker(library, CONCURRENCY=4), self.new_blocker()
        jobs = [worker.host.start(blocker.step) for _ in range(4)]
        connection = worker.host.connection
        until(lambda: len(connection.hellos[-1]["jobs"]) >= 2)
        # These take longer than the 5 s for which a worker waits for a welcome.
        connection.await_hello(60)
        blocker.release()
        self.assertEqual([job.finish() for job in jobs], [{"result": "done"}] * 4)
        self.assertIn("minimum cannot be raised", worker.log.read_text())
