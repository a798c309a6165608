"""What operators do."""

import re
import time

from .cluster import wait_for
from .player import Player

AUTOPILOT = "/v1/operator/autopilot"
RAFT = "/v1/operator/raft"


def inspect(player: Player) -> None:
    for path in ["/livez", "/readyz", "/v1/status/leader", "/v1/status/peers", f"{AUTOPILOT}/configuration",
                 f"{AUTOPILOT}/configuration?stale", f"{AUTOPILOT}/capacity?index=1&wait=10ms", f"{AUTOPILOT}/orders",
                 f"{RAFT}/configuration", f"{RAFT}/configuration?stale", "/v1/agent/progress?stale"]:
        player.http(f"GET {path}")
    for path in ["health", "health?severity=quorum-at-risk", "state", "explain", "explain?server=n2", "plan?format=text",
                 "inputs?last=2"]:
        player.http(f"GET {AUTOPILOT}/{path}", exact=False)
    for path in ["members", "self", "autopilot/events?audit&index=0&wait=10ms"]:
        player.http(f"GET /v1/agent/{path}", exact=False)
    for command in ["members", "operator raft list-peers", "operator raft verify", "info"] + [
        f"operator autopilot {it}" for it in ["get-config", "health", "state", "explain n2", "plan", "events --audit", "orders"]
    ]:
        player.command(command, exact=False)
        player.command(f"{command} --format json", exact=False)
    player.command("operator autopilot replay --since 1h", exact=False)
    for path in ("history", "autopilot/rounds"):
        wait_for(path, lambda: len(player.cluster.request(f"GET /v1/agent/{path}").json() or []) > (path == "history"))
        listed = player.http(f"GET /v1/agent/{path}", at=1, exact=False).json()
    player.values["name"] = listed[0]["Name"]
    player.http("GET /v1/agent/autopilot/rounds/$name", at=1, exact=False)
    metrics = player.http("GET /v1/agent/metrics?format=prometheus", at=1, exact=False).body.decode()
    # A counter appears with its first event.
    player.record("the names of gauges", True, dict(re.findall(r"^# TYPE (\S+) (gauge)", metrics, re.M)))


def override(player: Player) -> None:
    for query in ["cordon?server=n2", "pause?for=1m", "maintenance?server=n2&in=1m&for=1m", "drain?server=n3"]:
        for method in ("PUT", "DELETE"):
            player.http(f"{method} {AUTOPILOT}/{query}&why=a%20test&by=me")
    player.cluster.settle()
    player.http(f"PUT {AUTOPILOT}/safe-to-stop?server=n2&by=me")
    player.command("operator autopilot safe-to-stop n2 --format json")
    for method in ("PUT", "GET", "DELETE"):
        player.http(f"{method} {AUTOPILOT}/restart?server=n2&run=1&by=me", exact=False)
    for command in ["pause --for 1m", "resume", "cordon n2", "uncordon n2", "maintenance n2 --for 1m", "maintenance n2 --end"]:
        player.command(f"operator autopilot {command} --format json")


def play(player: Player) -> None:
    cluster = player.cluster
    settings = cluster.request(f"GET {AUTOPILOT}/configuration").json() | {"MaxTrailingLogs": player.random.randrange(300, 900)}
    player.values["index"] = settings["ModifyIndex"]
    player.http(f"PUT {AUTOPILOT}/preview", settings, exact=False)
    for _ in range(2):
        player.http(f"PUT {AUTOPILOT}/configuration?cas=$index", settings)
    player.command("operator autopilot set-config --min-quorum 3")
    player.http(f"PUT {AUTOPILOT}/plan?by=me", player.http(f"GET {AUTOPILOT}/plan", exact=False).body)
    player.command("operator autopilot plan --format json | autopilot operator autopilot apply -")
    player.http(f"PUT {AUTOPILOT}/prune?by=me&force")
    inspect(player)
    override(player)
    # Before the overrides, the leader may have had no event to count.
    metrics = player.cluster.request("GET /v1/agent/metrics").json()
    # The labels depend on which events have occurred, such as a round during the drain.
    fields = {kind: sorted(metrics[kind][0]) for kind in ("Counters", "Gauges")}
    player.record("the fields of the metrics", True, fields | {"all": sorted(metrics)})
    player.http("PUT /v1/kv/a", b"saved")
    backups = [player.http(f"GET /v1/snapshot?{mode}", at=1, exact=False).body for mode in ("stale", "consistent")]
    player.http("PUT /v1/kv/a", b"later")
    player.http("PUT /v1/snapshot", player.random.choice(backups))
    player.http("GET /v1/kv/a")
    for query in ("wait=30s", "keep=n1"):
        player.http(f"POST {RAFT}/verify?{query}", exact=False)
    player.http("PUT /v1/agent/reload")
    player.http("PUT /v1/agent/join/$network.2", at=1)
    for command in ["snapshot save a.snap", "snapshot inspect --format json a.snap", "snapshot restore a.snap", "reload",
                    "join $network.2", "validate - <<< 'data_dir = \"other\"'", "keygen", "tls init n1=127.0.0.1",
                    "token new other --read a/", "key new", "key cert", "completions bash"]:
        player.command(command, exact=False)


def members(player: Player) -> None:
    cluster = player.cluster
    player.http(f"POST {RAFT}/transfer-leader?id=n2&by=me")
    cluster.start(4)
    cluster.settle()
    player.command("operator raft transfer-leader --id n3")
    cluster.settle()
    player.command("operator autopilot drain n4", exact=False)
    player.command("operator autopilot uncordon n4", exact=False)
    cluster.settle()
    player.command("operator raft remove-peer --id n4")
    # The removed server has to notice that it has no leader.
    time.sleep(10)
    player.http("PUT /v1/kv/a", b"new", at=4)
    player.http("GET /v1/kv/a?index=1&wait=1s", at=4, timeout=4)
    player.command("operator autopilot tombstones --format json", exact=False)
    player.command("operator autopilot readmit n4", exact=False)
    for query in ("id=n4&by=me", "address=$network.4:8300&force"):
        cluster.settle()
        player.http(f"DELETE {RAFT}/peer?{query}", at=2)
        wait_for("the tombstone", lambda: cluster.request(f"GET {AUTOPILOT}/tombstones").json())
        for method in ("GET", "DELETE"):
            player.http(f"{method} {AUTOPILOT}/tombstones?server=n4&by=me", at=2, exact=False)
    cluster.start(5)
    cluster.settle()
    player.command("leave", at=5, exact=False)
    player.http("PUT /v1/agent/leave?force", at=4)
    for server in (4, 5, 3):
        cluster.kill(server)
    wait_for("the failure", lambda: cluster.shell(f"autopilot members --status failed --token-file ops.token --http-addr {cluster.host(1)} | grep n3").stdout)
    player.command("force-leave n3")
    player.http("PUT /v1/agent/force-leave/n3?prune", at=1)
    player.command("operator raft detach --data-dir n3 --yes", exact=False)


def outage(player: Player) -> None:
    """Without a quorum, a short watch must wait for a leader about as long as a plain read does."""

    def seconds(query: str) -> float:
        started = time.monotonic()
        player.cluster.request(f"GET /v1/kv/a?{query}")
        return time.monotonic() - started

    index = player.cluster.request("GET /v1/kv/a?stale").index
    plain = seconds("")
    is_patient = seconds(f"index={index}&wait=100ms") > plain * 0.8
    player.record("a short watch waits for a leader", is_patient, is_patient)


def recovery(player: Player) -> None:
    cluster = player.cluster
    player.http("PUT /v1/kv/a", b"before")
    for server in (2, 3):
        cluster.request("GET /v1/kv/a?consistent", at=server)
    for server in (2, 3):
        cluster.kill(server)
    wait_for("a plan", lambda: cluster.request(f"GET {RAFT}/recover").status == 200)
    outage(player)
    player.command("operator raft recover --dry-run --format json", exact=False)
    player.values["plan"] = player.http(f"GET {RAFT}/recover?lost=n2&lost=n3", exact=False).json()["ID"]
    player.http(f"POST {RAFT}/recover?lost=n2&lost=n3&plan=$plan&by=me", exact=False)
    player.http("GET /v1/kv/a")
    # Releases before 0.1.3 cannot choose a side.
    if cluster.request(f"GET {RAFT}/keep").status == 404:
        return

    def wait_for_fence(server: int) -> None:
        wait_for("the fence", lambda: b"from index" in cluster.request(f"GET {AUTOPILOT}/state", at=server).body)

    for server in (2, 3):
        cluster.start(server)
        wait_for_fence(server)
    wait_for("the other server", lambda: cluster.request(f"GET {RAFT}/keep", at=2).status == 200)
    player.http(f"GET {RAFT}/keep", at=2, exact=False)
    player.http(f"POST {RAFT}/keep?by=me", at=2, exact=False)
    wait_for_fence(1)
    player.command("operator raft keep --yes --format json", exact=False)
    for server in (2, 3):
        wait_for_fence(server)
    player.command("operator raft rejoin --format json", at=2, exact=False)
    player.http(f"POST {RAFT}/rejoin?by=me", at=3, exact=False)
    player.http("GET /v1/kv/a", at=3)
