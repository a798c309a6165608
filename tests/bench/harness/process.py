"""Starts and stops child processes, and allocates their loopback addresses."""

import os
import random
import shutil
import socket
import subprocess
import tempfile
import time
from collections.abc import Callable, Sequence
from pathlib import Path

type Command = Sequence[object]

PROJECT = Path(__file__).resolve().parents[3]
BENCH_DIR = Path(os.environ.get("BENCH_DIR") or PROJECT / "target/bench").resolve()
# The servers must use their default settings, whatever the caller's environment says.
ENVIRONMENT = {name: value for name, value in os.environ.items() if not name.startswith(("AUTOPILOT_", "ETCD_"))}


class BenchError(Exception):
    """A failure that is reported without a traceback."""


def free_address() -> str:
    """Returns an unused port on a random loopback IP, where no outgoing connection will claim it."""
    host = "127." + ".".join(str(random.randint(1, 254)) for _ in range(3))
    with socket.socket() as probe:
        probe.bind((host, 0))
        return f"{host}:{probe.getsockname()[1]}"


def output(command: Command, timeout: float) -> str:
    """Runs a command to completion and returns its standard output."""
    words = [str(word) for word in command]
    try:
        done = subprocess.run(words, capture_output=True, text=True, timeout=timeout, env=ENVIRONMENT)
    except subprocess.TimeoutExpired:
        raise BenchError(f"{words[0]} timed out after {timeout:.0f} s") from None
    if done.returncode != 0:
        raise BenchError(f"{words[0]} exited with status {done.returncode}: {done.stderr.strip()}")
    return done.stdout


def process_number(pid: int, file: str, key: str) -> int:
    """Reads a number from a file of the process, such as `VmRSS` in `status`."""
    fields = Path(f"/proc/{pid}/{file}").read_text().split()
    return int(fields[fields.index(f"{key}:") + 1])


class Servers:
    """Numbered server processes and a temporary directory. As a context manager, it cleans up both."""

    def __init__(self) -> None:
        # Not the system's temporary directory, which may be in memory.
        BENCH_DIR.mkdir(parents=True, exist_ok=True)
        self.directory = Path(tempfile.mkdtemp(prefix="data-", dir=BENCH_DIR))
        self.running: dict[int, subprocess.Popen[bytes]] = {}

    def __enter__(self) -> Servers:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        for server in list(self.running):
            self.kill(server)
        shutil.rmtree(self.directory, ignore_errors=True)

    def data_dir(self, server: int) -> Path:
        return self.directory / f"n{server}"

    def log(self, server: int) -> Path:
        return self.directory / f"n{server}.log"

    def start(self, server: int, command: Command) -> None:
        words = [str(word) for word in command]
        with self.log(server).open("ab") as log:
            self.running[server] = subprocess.Popen(
                words, stdin=subprocess.PIPE, stdout=log, stderr=log, env=ENVIRONMENT
            )

    def kill(self, server: int) -> None:
        """Sends SIGKILL and waits for the process to exit."""
        with self.running.pop(server) as process:
            process.kill()

    def wait_for[T](self, what: str, poll: Callable[[], T | None], timeout: float = 60, interval: float = 0.05) -> T:
        """Returns the first result of `poll` that is neither None nor False. Fails if a server exits."""
        deadline = time.monotonic() + timeout
        while (result := poll()) is None or result is False:
            for server, process in self.running.items():
                if process.poll() is not None:
                    tail = self.log(server).read_text(errors="replace")[-1000:]
                    raise BenchError(f"{process.args!r} exited with status {process.returncode}:\n{tail}")
            if time.monotonic() > deadline:
                raise BenchError(f"timed out after {timeout:.0f} s waiting for {what}")
            time.sleep(interval)
        return result
