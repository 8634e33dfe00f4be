"""What a run measured, and where: the record that the documents' figures cite."""

import os
import platform
import re
import subprocess
import tempfile
from argparse import Namespace
from datetime import UTC, datetime
from pathlib import Path
from uuid import uuid4

from processes import ROOT

# As in tests/scripts/bench.sh.
BUILD_OVERRIDE = re.compile(r"(CARGO_PROFILE_(RELEASE|DIST)_\w+|(CARGO_\w+_)?RUSTFLAGS|CARGO_(BUILD_)?INCREMENTAL)=")


def capture(*command: str | Path) -> str:
    return subprocess.check_output(command, cwd=ROOT, text=True).strip()


def describe_machine() -> dict[str, object]:
    models = re.findall(r"^model name\s*: (.*)", Path("/proc/cpuinfo").read_text(), re.MULTILINE)
    return {
        "processor": models[0] if models else platform.machine(),
        "cores": len(os.sched_getaffinity(0)),
        "memory_gib": os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") / 2**30,
        "linux": re.split(r"[^\d.]", platform.release())[0],
        "file_system": capture("df", "--output=fstype", tempfile.gettempdir()).split()[-1],
    }


def describe_commit() -> str | None:
    """A source archive has no commit. Edits to the documents do not make a checkout dirty."""
    if not (ROOT / ".git").exists():
        return None
    changes = capture("git", "status", "--porcelain", "--", ".", ":!*.md", ":!docs")
    return capture("git", "rev-parse", "--short=8", "HEAD") + ("-dirty" if changes else "")


def describe_run(options: Namespace) -> dict[str, object]:
    overrides = filter(BUILD_OVERRIDE.match, (f"{name}={value}" for name, value in os.environ.items()))
    return {
        "id": uuid4().hex,
        "date": datetime.now(UTC).date().isoformat(),
        "machine": describe_machine(),
        "version": capture(options.sprag, "--version").split()[1],
        "commit": describe_commit(),
        # Cargo names a binary's directory after its profile.
        "profile": options.sprag.parent.name,
        "build_overrides": sorted(overrides),
        "rounds": options.rounds,
        "seconds": options.seconds,
        "quick": options.quick,
        "selection": [name for name in ("only", "language", "no_peer") if getattr(options, name)],
        "finished": False,
    }
