"""Times syncs without a server. No durable write can be faster than the sync that it waits for."""

import os
import tempfile
import time

from .process import BENCH_DIR
from .rounds import Result

PAGE = b"x" * 4096
PAGES = 4096


def measure(seconds: float) -> Result:
    """Overwrites and syncs one page after another, as a log does."""
    latencies: list[float] = []
    with tempfile.TemporaryFile(dir=BENCH_DIR, buffering=0) as file:
        for _ in range(PAGES):
            file.write(PAGE)
        os.fsync(file)
        end = time.monotonic() + seconds
        while (started := time.monotonic()) < end or not latencies:
            os.pwrite(file.fileno(), PAGE, len(latencies) % PAGES * len(PAGE))
            os.fdatasync(file)
            latencies.append((time.monotonic() - started) * 1e3)
    latencies.sort()
    return Result(len(latencies) / seconds, latencies[len(latencies) * 99 // 100], latencies[-1], 0, None)
