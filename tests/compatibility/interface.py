"""Lists the names in a release's interface."""

import re
from collections.abc import Iterator
from pathlib import Path

from release import Host, run


def commands(sprag: Path, *path: str) -> Iterator[str]:
    """Yields each command followed by its flags."""
    text = run(sprag, *path, "--help")
    flags = re.findall(r"^  (?:(-\w), |    )(--[\w-]+)", text, re.MULTILINE)
    yield " ".join(["sprag", *path, *(flag for pair in flags if "--help" not in pair for flag in pair if flag)])
    for name in re.findall(r"^  ([a-z][\w-]*)  ", text, re.MULTILINE):
        if name != "help":
            yield from commands(sprag, *path, name)


def configuration_keys(sample: str) -> Iterator[str]:
    """Yields dotted paths, in which [] marks an array of tables."""
    tables: dict[str, str] = {}
    table = ""
    for line in sample.splitlines():
        if header := re.fullmatch(r"(?:# )?(\[+)([\w.]+)\]+", line):
            table, tables = "", {"": header[2] + "[]" * (header[1] == "[[")}
        elif nested := re.match(r"# Keys of `([\w.]+)`", line):
            table = f".{nested[1]}"
        elif key := re.match(r"(?:# +)?(\w+) = (.)", line):
            path = f"{tables[table]}.{key[1]}"
            tables[f"{table}.{key[1]}"] = path + "[]" * (key[2] == "[")
            yield path


def routes(host: Host) -> list[str]:
    paths = host.get("/api/openapi.json")["paths"]
    documented = [f"{path} {method.upper()}" for path in paths for method in paths[path]]
    others = ["/ GET", "/healthz GET", "/readyz GET", "/metrics GET", "/api/openapi.json GET", "/api/session POST"]
    return documented + others


def metrics(host: Host) -> list[str]:
    return re.findall(r"^# TYPE (.*)", host.get_text("/metrics"), re.MULTILINE)
