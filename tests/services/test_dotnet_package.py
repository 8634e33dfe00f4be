"""Checks the NuGet package of the .NET library."""

import subprocess
import unittest
from xml.etree import ElementTree
from zipfile import ZipFile

from combinations import LANGUAGES
from databases import SCRATCH
from fixture import LIMIT
from services import ROOT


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
