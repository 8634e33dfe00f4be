"""Reads the JSON file of `./x bench`, and accepts only one complete run of a build that users get."""

import json
from dataclasses import dataclass
from pathlib import Path
from typing import Any

PROFILES = ("dist", "release")
MIN_ROUNDS = 5
MIN_SECONDS = 4
MEMORY_FILE_SYSTEMS = ("tmpfs", "ramfs")


@dataclass(frozen=True)
class Figure:
    median: float
    low: float
    high: float


def find_problem(results: dict[str, Any]) -> str | None:
    run = results.get("run")
    if run is None:
        return "it has no record of a run"
    if run["quick"] or run["rounds"] < MIN_ROUNDS or run["seconds"] < MIN_SECONDS:
        return f"the run was shortened; it needs {MIN_ROUNDS} rounds of {MIN_SECONDS} s, without --quick"
    if run["selection"]:
        return f"the run was limited with {', '.join('--' + name.replace('_', '-') for name in run['selection'])}"
    if not run["finished"]:
        return "the run did not finish"
    if run["profile"] not in PROFILES:
        return f"the binary was in a directory `{run['profile']}`, not in that of the profile `dist` or `release`"
    if run["build_overrides"]:
        return f"users do not get this build, which has {', '.join(run['build_overrides'])}"
    if run["machine"]["file_system"] in MEMORY_FILE_SYSTEMS:
        return "the servers' data was in memory, where an fsync is free; set TMPDIR to a directory on a disk"
    for name, result in results.items():
        if name != "run" and (not isinstance(result, dict) or result.get("run") != run["id"]):
            return f"the result {name} is from another run"
    return None


class Results:
    def __init__(self, file: Path) -> None:
        self.file = file
        self.results: dict[str, Any] = json.loads(file.read_text())
        if problem := find_problem(self.results):
            raise self.refuse(problem)
        self.run: dict[str, Any] = self.results["run"]

    def refuse(self, problem: str) -> SystemExit:
        return SystemExit(f"cannot use {self.file}: {problem}. Run `./x bench` again.")

    def read(self, name: str) -> dict[str, Any]:
        if name not in self.results:
            raise self.refuse(f"the result {name} is missing")
        return dict(self.results[name])

    def __getitem__(self, name: str) -> Figure:
        result = self.read(name)
        return Figure(result["median"], result["low"], result["high"])

    def highest(self, suffix: str) -> float:
        return max(self[name].high for name in self.results if name.endswith(suffix))
