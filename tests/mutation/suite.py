"""Records which tests reach each mutant, and runs only those with the mutant on."""

import contextlib
import os
import signal
import subprocess
import tempfile
import threading
import time
from array import array
from dataclasses import dataclass, field
from pathlib import Path

# A mutant may loop or allocate without end. A test that takes this much longer than usual has noticed it.
SLOWDOWN_MAX = 10
SPARE_CPU_SECONDS = 2
SPARE_SECONDS = 30
MEMORY_KIB = 4 << 20
FAIL_QUICKLY = {"PROPTEST_MAX_SHRINK_ITERS": "0", "PROPTEST_DISABLE_FAILURE_PERSISTENCE": "1", "RUST_BACKTRACE": "0"}


@dataclass(eq=False)
class Test:
    program: Path
    crate: Path
    name: str
    reached: set[int] = field(default_factory=set)
    # What it takes without a mutant.
    seconds: float = 60
    cpu_seconds: float = 60

    def run(self, **environment: str) -> float | None:
        """Returns its CPU time if it passes."""
        cpu_limit = int(SPARE_CPU_SECONDS + SLOWDOWN_MAX * self.cpu_seconds)
        limits = f'ulimit -c 0; ulimit -t {cpu_limit}; ulimit -d {MEMORY_KIB}; exec "$@"'
        with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as temporary:
            process = subprocess.Popen(
                ["sh", "-c", limits, "sh", self.program, "--exact", self.name],
                cwd=self.crate,
                env=os.environ | FAIL_QUICKLY | {"TMPDIR": temporary} | environment,
                stdout=subprocess.DEVNULL,
                stderr=subprocess.DEVNULL,
                start_new_session=True,
            )
            timer = threading.Timer(SPARE_SECONDS + SLOWDOWN_MAX * self.seconds, kill_group, [process.pid])
            timer.start()
            _, process.returncode, usage = os.wait4(process.pid, 0)
            timer.cancel()
            kill_group(process.pid)
        return usage.ru_utime + usage.ru_stime if process.returncode == 0 else None

    def record(self) -> bool:
        """Runs it without a mutant, and returns whether it passes."""
        with tempfile.NamedTemporaryFile() as log:
            started = time.monotonic()
            cpu_seconds = self.run(MUTANTS_REACHED=log.name)
            if cpu_seconds is not None:
                self.seconds, self.cpu_seconds = time.monotonic() - started, cpu_seconds
                self.reached = set(array("H", log.read()))
        return cpu_seconds is not None

    def notices(self, mutant: int) -> bool:
        # A single failure may be chance.
        return all(self.run(MUTANT=str(mutant)) is None for _ in range(2))


def kill_group(leader: int) -> None:
    with contextlib.suppress(ProcessLookupError):
        os.killpg(leader, signal.SIGKILL)


def list_tests(program: Path, crate: Path) -> list[Test]:
    lines = subprocess.check_output([program, "--list", "--format=terse"], text=True).splitlines()
    return [Test(program, crate, line.removesuffix(": test")) for line in lines]


def verdict(mutant: int, tests: list[Test]) -> str:
    reaching = sorted((test for test in tests if mutant in test.reached), key=lambda test: test.seconds)
    if not reaching:
        return "not reached"
    return "noticed" if any(test.notices(mutant) for test in reaching) else "missed"
