"""Keys, transactions and sessions, through HTTP and the command line."""

from base64 import b64encode
from itertools import product
from urllib.parse import quote

from .player import Player

STEPS = 600
KEYS = ["a", "a/", "a/b", "a/b/c", "a/d", "ab", "/a", "a b+c", "é?&%#", "lock/1", "lock/2"]
PREFIXES = ["", "a", "a/", "a/b", "/", "lock/", "none"]
FORMS = ["", "raw", "recurse", "keys", "keys&separator=/"]
MODES = ["", "consistent", "stale", "stale&max_stale=10s"]
COMMON = ["", "pretty", "dc=dc1", "datacenter=dc1", "ns=default", "partition=default"]
VERBS = """set cas get get-or-empty get-tree check-index check-not-exists delete delete-cas delete-tree lock unlock
    check-session""".split()


def create_session(player: Player, name: str) -> None:
    body = {"Name": name, "Node": name, "TTL": "1h", "LockDelay": "0s", "Behavior": player.random.choice(["release", "delete"])}
    player.values[name] = player.http("PUT /v1/session/create", body, exact=False).json()["ID"]


def read(player: Player, target: str, exact: bool = True) -> None:
    """Reads, and then watches with the same or an earlier index."""
    choose = player.random.choice
    at, line = choose([1, 2, 3]), f"GET {target}&{choose(MODES)}&{choose(COMMON)}"
    # A stale read is then repeatable.
    player.cluster.request("GET /v1/kv/a?consistent", at=at)
    player.values["index"] = max(1, player.http(line, at=at, exact=exact, also=404).index - choose([0, 1]))
    player.http(f"{line}&index=$index&wait=10ms", at=at, exact=exact, also=404)


def step(player: Player) -> None:
    choose = player.random.choice
    key, prefix, form, session = choose(KEYS), choose(PREFIXES), choose(FORMS), choose(["session1", "session2"])
    path, value = f"/v1/kv/{quote(key)}", player.random.randbytes(choose([0, 1, 20, 20, 20_000, 100_000]))
    entries = player.cluster.request(f"GET {path}").json()
    player.values["index"] = choose([entries[0]["ModifyIndex"] if entries else 0] * 2 + [0, 1])
    match choose(["put"] * 4 + ["get"] * 4 + ["txn"] * 3 + ["delete", "session"]):
        case "put":
            query = choose(["", f"flags={2**64 - 1}", "cas=$index", f"acquire=${session}", f"release=${session}"])
            player.http(f"PUT {path}?{query}", value)
        case "get":
            read(player, f"{path}?{form}" if form in ("", "raw") else f"/v1/kv/{prefix}?{form}")
        case "delete":
            player.http("DELETE " + choose([path, f"{path}?cas=$index", f"/v1/kv/{prefix}?recurse"]))
        case "txn":
            fields = {"Key": key, "Value": b64encode(value).decode(), "Flags": 7, "Index": "$index", "Session": f"${session}"}
            player.http("PUT /v1/txn", [{"KV": {"Verb": choose(VERBS), **fields}} for _ in range(choose([1, 2]))], also=409)
        case "session":
            read(player, f"/v1/session/info/${session}?")
            read(player, f"/v1/session/node/{session}?")
            # The order follows the random ids.
            read(player, "/v1/session/list?", exact=False)
            player.http(f"PUT /v1/session/renew/${session}")
            player.http(f"PUT /v1/session/destroy/${session}")
            player.http(f"PUT /v1/session/renew/${session}", also=404)
            create_session(player, session)


def play(player: Player) -> None:
    for name in ("session1", "session2"):
        create_session(player, name)
    for _ in range(STEPS):
        step(player)
    for name in ("filter", "node-meta", "peer", "sameness-group", "segment", "wan"):
        player.http(f"PUT /v1/kv/unsupported?{name}=1", also=400)


def ways(token: str) -> list[tuple[str, dict[str, str]]]:
    """Returns the query and headers for each way to pass a token."""
    return [(f"token={token}", {}), ("", {"X-Consul-Token": token}), ("", {"Authorization": f"Bearer {token}"})]


def tokens(player: Player) -> None:
    for token, at, key in product(["$ops", "$app", "$reader", "unknown"], [1, 2], ["app/a", "other"]):
        for query, headers in [*ways(token), (f"token={token}", {"X-Consul-Token": "$ops"})]:
            for value in (b"small", b"large" * 10_000):
                player.http(f"PUT /v1/kv/{key}?{query}", value, at=at, headers=headers, also=403)
            player.values["index"] = player.cluster.request(f"GET /v1/kv/{key}").index
            for mode in ("", "consistent", "recurse&index=1", "index=$index&wait=10ms"):
                player.http(f"GET /v1/kv/{key}?{mode}&{query}", at=at, headers=headers, also=403)
            player.http(f"DELETE /v1/operator/autopilot/pause?{query}", at=at, headers=headers, also=403)
    for flag in ("--token $reader", "-token=$reader", "--token-file reader.token"):
        player.command(f"kv get {flag} app/a", token="NO_COLOR=1")
    for prefix, variable in product(["CONSUL", "AUTOPILOT"], ["TOKEN=$reader", "TOKEN_FILE=reader.token"]):
        player.command("kv get app/a", token=f"{prefix}_HTTP_{variable}")


def random_commands(player: Player, leads: list[str]) -> None:
    """Each key and prefix begins with one of `leads`."""
    choose = player.random.choice
    for number in range(120):
        key, prefix = (f"'{choose(leads)}{choose(names).lstrip('/')}'" for names in (KEYS, PREFIXES))
        forms = [
            f"put {key} {number}", f"put --flags 7 --base64 {key} MQ==", f"put --cas --modify-index 0 {key} - <<< {number}",
            f"get {key}", f"get --base64 {key}", f"get --format json {key}", f"get --detailed {key} | grep -v Index",
            f"get --recurse {prefix}", f"get --keys {prefix}", f"get --keys --separator '' --format json {prefix}",
            f"delete {key}", f"export {prefix}",
        ]
        player.command(f"kv {choose(forms)}", at=choose([1, 2, 3]))


def commands(player: Player) -> None:
    random_commands(player, [""])
    player.command("kv export a | autopilot kv import --prefix copy -")
    player.command("kv delete --recurse a && autopilot kv export")
    for script in ("printenv CONSUL_LOCK_HELD AUTOPILOT_LOCK_INDEX", "grep THP_enabled /proc/self/status", "ulimit -n"):
        player.command(f"lock job '{script}'")


def slashes(player: Player) -> None:
    random_commands(player, ["", "/"])
    player.command("kv delete --recurse /a && autopilot kv export")
    for number in range(20):
        player.command(f"kv put /slash/key{number} x")
    player.http("PUT /v1/kv//slash/stray", b"x")
    for listing in ("export", "get --keys", "get --recurse"):
        player.command(f"kv {listing} /slash/ | sed -n /slash.key/p | wc -l")
    player.command("kv put slash/stray y")
    for command in ("get /slash/stray", "put /slash/stray z", "delete /slash/stray"):
        player.command(f"kv {command}")
    player.command("kv delete --recurse /slash/")
    for key in ("both/a", "/both/b"):
        player.http(f"PUT /v1/kv/{key}", b"x")
    player.command("kv delete --recurse /both/ && autopilot kv get --keys both/")
