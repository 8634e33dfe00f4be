"""The first edit that changes a handler's set of imports, against an ordinary edit.

Such an edit is the first only once, so each row has one round, and a tools directory and a code cache of its own.
"""

import hashlib
import os
import shutil
import tempfile
from argparse import Namespace
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from processes import Host
from report import Report

from .costs import SECONDS, report_costs
from .projects import GREETED, Project, new_project, replace_once

# The downloads in a tools directory. Everything that Sprag prepares from them is left behind.
COMPILERS = {
    "typescript": ("javascript-*/node_modules", "javascript-*/package*.json", "javascript-*/.complete"),
    "python": ("componentize-py-*/",),
}
# The template's import of state, the key in its reply, and that key's value.
TEMPLATES = {
    "typescript": ("import * as state from './sprag/state.js';", "greeted: ", "greeting.name"),
    "python": ("from sprag import state", '"greeted": ', "name"),
}


@dataclass(frozen=True)
class Import:
    """An import statement, an expression that uses it, and the expression's result."""

    statement: str
    expression: str
    result: str

    def add_to_template(self, project: Project, language: str) -> None:
        state, key, value = TEMPLATES[language]
        text = replace_once(project.template, state, f"{state}\n{self.statement}")
        project.template = replace_once(text, key + value, key + self.expression)


CRYPTO = Import(
    "import { createHash } from 'node:crypto';",
    "createHash('sha256').update(greeting.name).digest('hex')",
    hashlib.sha256(GREETED.encode()).hexdigest(),
)
SQL = {
    "typescript": Import(
        "import * as sql from './sprag/sql.js';",
        "sql.database('embedded').one('SELECT upper($1) AS name', [greeting.name])?.name",
        GREETED.upper(),
    ),
    "python": Import(
        "from sprag import sql",
        'sql.database("embedded").one("SELECT upper($1) AS name", [name])["name"]',
        GREETED.upper(),
    ),
}


def copy_compilers(language: str, destination: Path) -> None:
    """The project's first build, which is not measured, downloads whatever is missing."""
    cache = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache")
    tools = Path(os.environ.get("SPRAG_TOOLS") or cache / "sprag/tools")
    for pattern in COMPILERS[language]:
        for path in tools.glob(pattern):
            copy = destination / path.relative_to(tools)
            copy.parent.mkdir(parents=True, exist_ok=True)
            if path.is_dir():
                shutil.copytree(path, copy, symlinks=True)
            else:
                shutil.copy(path, copy)


@contextmanager
def start_with_empty_caches(sprag: Path, language: str) -> Iterator[tuple[Project, Host]]:
    with tempfile.TemporaryDirectory() as caches, new_project(sprag, language) as project:
        tools = Path(caches, "tools")
        copy_compilers(language, tools)
        with project.start_dev(SPRAG_TOOLS=str(tools), SPRAG_CACHE=f"{caches}/compiled") as host:
            project.warm_up(host)
            yield project, host


def compare_crypto(options: Namespace, report: Report, name: str) -> None:
    with start_with_empty_caches(options.sprag, "typescript") as (project, host):
        ordinary = project.measure_edit(host)
        CRYPTO.add_to_template(project, "typescript")
        first = project.measure_edit(host, CRYPTO.result)
    report_costs(report, name, SECONDS, [first], "an ordinary edit", [ordinary])


def compare_capability(options: Namespace, report: Report, name: str, language: str) -> None:
    """The project gets the world and the configuration of one that was created with SQL."""
    with (
        start_with_empty_caches(options.sprag, language) as (project, host),
        new_project(options.sprag, language, "state,sql") as with_sql,
    ):
        ordinary = project.measure_edit(host)
        SQL[language].add_to_template(project, language)
        files = {file: (with_sql.directory / file).read_text() for file in ("sprag.toml", "wit/world.wit")}
        first = project.measure_edit(host, SQL[language].result, files)
    report_costs(report, name, SECONDS, [first], "an ordinary edit", [ordinary])
