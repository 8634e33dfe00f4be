"""The cost of durability on the disk that holds the servers' data."""

import os
import tempfile
import time
from statistics import median


def measure_fsync(pause_ms: int) -> float:
    """The median milliseconds to sync a 4 KiB append. A disk that has been idle is slower, so the pace matters."""
    times = []
    with tempfile.TemporaryFile(buffering=0) as file:
        for _ in range(100):
            time.sleep(pause_ms / 1000)
            file.write(bytes(4096))
            started = time.monotonic()
            os.fdatasync(file.fileno())
            times.append((time.monotonic() - started) * 1000)
    return median(times)
