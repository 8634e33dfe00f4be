"""`python -m sprag_cli`: replaces this process with the sprag executable of the same wheel."""

import os
import signal
import sys
from importlib import metadata
from pathlib import Path


def find_executable() -> Path:
    # `pip install --target` moves the scripts here, and does not correct its record of them.
    candidates = [Path(__file__).parent.parent / "bin/sprag"]
    candidates += [Path(file.locate()) for file in metadata.files("sprag-cli") or [] if file.name == "sprag"]
    for candidate in candidates:
        if candidate.is_file():
            return candidate
    sys.exit("the sprag executable of the sprag-cli package is missing; install the wheel again")


if __name__ == "__main__":
    # Python ignores these signals, and the executable would inherit that.
    for number in (signal.SIGPIPE, signal.SIGXFSZ):
        signal.signal(number, signal.SIG_DFL)
    executable = str(find_executable())
    os.execv(executable, [executable, *sys.argv[1:]])
