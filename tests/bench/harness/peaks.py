"""The peaks of disk and memory of three agents under full write load, against the bounds of the manual."""

import os
import shutil
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from threading import Event

from .build import Programs
from .clusters import Agents, request
from .markdown import number, section
from .process import BenchError, Servers, output, process_number

PROGRAMS = ["autopilot"]
MEGABYTES = [30, 300]
VALUE_BYTES = 256 << 10
CLIENTS = 4
PHASE_SECONDS = 15
HANG_SECONDS = 10


def disk_bytes(directory: Path, pid: int) -> int:
    """Counts the files of a data directory, including deleted ones that the server still has open."""
    paths = [Path(parent, name) for parent, _, names in os.walk(directory) for name in names]
    sizes = {}
    for path in [*paths, *Path(f"/proc/{pid}/fd").iterdir()]:
        with suppress(OSError):
            if path.resolve().is_relative_to(directory.resolve()):
                status = path.stat()
                sizes[status.st_ino] = status.st_blocks * 512
    return sum(sizes.values())


def thread_name(task: Path) -> str:
    """Returns an empty name for a thread that has ended."""
    with suppress(OSError):
        return (task / "comm").read_text().strip()
    return ""


class Run:
    def __init__(self, servers: Servers, program: Path, megabytes: int) -> None:
        self.servers, self.agents, self.keys = servers, Agents(servers, program), megabytes * 1_000_000 // VALUE_BYTES
        self.stopped, self.disk, self.memory, self.writes = Event(), 0, 0, 0
        for server in range(3):
            self.agents.start(server)
        self.agents.wait_until_healthy()
        self.leader = self.agents.leader()
        self.follower, self.archive = (self.leader + 1) % 3, servers.data_dir(0).with_name("backup.snap")

    def write(self, key: int) -> None:
        while not self.stopped.is_set():
            value = os.urandom(512).hex() * (VALUE_BYTES // 1024)
            if request(self.agents.addresses[self.leader], "PUT", f"/v1/kv/load/{key % self.keys}", value, 30):
                key, self.writes = key + CLIENTS, self.writes + 1
            else:
                time.sleep(0.1)

    def sample(self) -> None:
        while not self.stopped.wait(0.1):
            for server, process in list(self.servers.running.items()):
                # The server may have just been killed.
                with suppress(OSError, ValueError):
                    self.disk = max(self.disk, disk_bytes(self.servers.data_dir(server), process.pid))
                    self.memory = max(self.memory, process_number(process.pid, "status", "VmHWM") * 1024)
                    Path(f"/proc/{process.pid}/clear_refs").write_text("5")

    def overwrites(self) -> None:
        """Waits for enough writes to compact the log."""
        target = self.writes + max(2 * self.keys, 200_000_000 // VALUE_BYTES)
        self.servers.wait_for("the writes", lambda: self.writes >= target, 600)

    def catch_up(self) -> None:
        self.servers.kill(self.follower)
        self.overwrites()
        self.agents.start(self.follower)

    def repair(self) -> None:
        self.servers.kill(self.follower)
        for segment in self.servers.data_dir(self.follower).glob("log/*.log"):
            segment.unlink()
        self.agents.start(self.follower)

    def backup(self) -> None:
        self.snapshot("save")

    def restore(self) -> None:
        self.snapshot("restore")

    def hung_disk(self) -> None:
        """Blocks a sync of the log on a follower, and then on the leader."""
        for server in (self.follower, self.leader):
            threads = Path(f"/proc/{self.servers.running[server].pid}/task").iterdir()
            thread = next(it.name for it in threads if thread_name(it) == "raft-disk")
            delay = f"--inject=fdatasync:delay_enter={HANG_SECONDS}s:when=1"
            with suppress(subprocess.TimeoutExpired):
                command = ["strace", f"--attach={thread}", "--trace=fdatasync", delay]
                failed = subprocess.run(command, capture_output=True, text=True, timeout=HANG_SECONDS + 1)
                raise BenchError(f"strace cannot delay the sync: {failed.stderr.strip()}")
            self.wait_for_all(f"hung-{server}")

    def snapshot(self, command: str) -> None:
        address = self.agents.addresses[self.leader]
        output([self.agents.program, "snapshot", command, f"--http-addr={address}", self.archive], 600)

    def wait_for_all(self, key: str) -> None:
        addresses, path = self.agents.addresses, f"/v1/kv/{key}"
        self.servers.wait_for("a write", lambda: request(addresses[self.leader], "PUT", path, "x"), 600)
        self.servers.wait_for(key, lambda: all(self.agents.has_key(it, key) for it in range(len(addresses))), 600)


def rows(program: Path, megabytes: int, seconds: float) -> list[list[str]]:
    result = []
    with Servers() as servers, ThreadPoolExecutor(CLIENTS + 1) as pool:
        run = Run(servers, program, megabytes)
        tasks = [pool.submit(run.sample), *(pool.submit(run.write, client) for client in range(CLIENTS))]
        try:
            for phase in (run.overwrites, run.catch_up, run.repair, run.backup, run.restore, run.hung_disk):
                run.disk, run.memory, writes, started = 0, 0, run.writes, time.monotonic()
                phase()
                run.wait_for_all(phase.__name__)
                time.sleep(max(0, started + seconds - time.monotonic()))
                rate = (run.writes - writes) * VALUE_BYTES / (time.monotonic() - started)
                sizes = [f"{number(size / 1e6)} MB" for size in (rate, run.disk, run.memory)]
                result.append([f"{megabytes:,} MB", phase.__name__.replace("_", "-"), *sizes])
        finally:
            run.stopped.set()
        for task in tasks:
            task.result()
    return result


def run(programs: Programs, _rounds: int, seconds: float | None) -> str:
    if shutil.which("strace") is None:
        raise BenchError("strace is not in PATH: install it")
    table = [row for megabytes in MEGABYTES for row in rows(programs["autopilot"], megabytes, seconds or PHASE_SECONDS)]
    caption = (
        f"{CLIENTS} clients overwrite 256 KiB values on three agents as fast as they can. Each row has the highest use of "
        "any server. The disk is not limited, and is sampled ten times a second."
    )
    return section("Peak disk and memory", caption, ["state", "during", "written per second", "disk", "memory"], table)
