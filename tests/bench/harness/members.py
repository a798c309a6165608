"""Clusters whose servers can be started and killed, and whose voters can be read: of a library, or of agents."""

import select
import subprocess
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

from .clusters import Agents, request
from .process import ENVIRONMENT, BenchError, Servers, output

RESPONSE_SECONDS = 60


@dataclass(frozen=True)
class Layout:
    """How a cluster begins. With standbys, its promoter keeps the number of voters; otherwise every server votes."""

    voters: int
    standbys: int = 0
    min_quorum: int = 0


@dataclass
class Voters:
    """Raft's configuration on the leader."""

    leader: int
    all: set[int]


class LibraryCluster:
    """One of the programs that run a whole cluster. cluster/src/main.rs describes their commands."""

    def __init__(self, stack: ExitStack, program: Path, layout: Layout) -> None:
        options = {"--voters": layout.voters, "--standbys": layout.standbys, "--min-quorum": layout.min_quorum}
        command = [str(program), *(str(word) for option in options.items() for word in option)]
        pipe = subprocess.PIPE
        self.process = stack.enter_context(subprocess.Popen(command, stdin=pipe, stdout=pipe, bufsize=0, env=ENVIRONMENT))
        stack.callback(self.process.kill)

    def send(self, command: str) -> list[int]:
        assert self.process.stdin and self.process.stdout
        try:
            self.process.stdin.write(f"{command}\n".encode())
        except OSError as error:
            raise BenchError(f"cannot send {command}: {error}") from None
        is_ready = select.select([self.process.stdout], [], [], RESPONSE_SECONDS)[0]
        if not (is_ready and (line := self.process.stdout.readline())):
            raise BenchError(f"no response to {command}")
        return [int(word) for word in line.split()]

    def start(self, server: int) -> None:
        self.send(f"start {server}")

    def kill(self, server: int) -> None:
        self.send(f"kill {server}")

    def voters(self) -> Voters | None:
        servers = self.send("voters")
        return Voters(servers[0], set(servers[1:])) if servers else None


class AgentCluster:
    """Agents with default settings. They keep three voters by themselves, so `min_quorum` is not set."""

    SIZE_MAX = 7

    def __init__(self, stack: ExitStack, program: Path, layout: Layout) -> None:
        self.servers = stack.enter_context(Servers())
        self.agents = Agents(self.servers, program, self.SIZE_MAX, layout.voters)
        for server in range(layout.voters):
            self.start(server)
        self.agents.wait_until_healthy()
        if layout.standbys:
            policy = f'{{"Policy": {{"Target": {layout.voters}}}}}'
            set_config = [program, "operator", "autopilot", "set-config", "--json", policy]
            output([*set_config, f"--http-addr={self.agents.addresses[0]}"], 15)
        for server in range(layout.voters, layout.voters + layout.standbys):
            self.start(server)
        self.agents.wait_until_healthy()

    def start(self, server: int) -> None:
        self.agents.start(server)

    def kill(self, server: int) -> None:
        self.servers.kill(server)

    def voters(self) -> Voters | None:
        # The one that has run longest, because a server that has just started cannot respond yet.
        address = self.agents.addresses[next(iter(self.servers.running))]
        members = (request(address, "GET", "/v1/operator/raft/configuration") or {}).get("Servers", [])
        leaders = [int(member["ID"]) for member in members if member["Leader"]]
        return Voters(leaders[0], {int(member["ID"]) for member in members if member["Voter"]}) if leaders else None
