"""Many clients at once, from one address."""

import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

from .cluster import read
from .keys import ways
from .player import Player


def crowd(
    player: Player, count: int, line: str, at: int, headers: dict[str, str] | None = None, body: bytes = b"", delay: float = 0
) -> None:
    """Records the statuses and sizes of the responses. Watchers get a change, and begin to read it after `delay`."""
    cluster = player.cluster
    player.values["index"] = cluster.request("GET /v1/kv/app/0").index
    sent = headers and {name: player.expand(value) for name, value in headers.items()}
    arrived, changed = threading.Semaphore(0), threading.Event()

    def client() -> str:
        connection = cluster.send(player.expand(line), body, at, sent)
        arrived.release()
        changed.wait()
        response = read(connection)
        if response.status != 200:
            return f"{response.status} {response.body[:80].decode(errors='replace')}"
        keys = response.body.count(b'"Key"')
        return f"200 with {keys} keys, changed: {response.index != player.values['index']}"

    with ThreadPoolExecutor(count) as pool:
        clients = []
        for _ in range(count):
            clients.append(pool.submit(client))
            arrived.acquire()
        if "$index" in line:
            # Not every release shows how many watches wait. A late one just returns at once.
            time.sleep(1 + count / 200)
            cluster.request("PUT /v1/kv/app/0", player.random.randbytes(8))
        time.sleep(delay)
        changed.set()
    results = Counter(it.result() for it in clients)
    summary = "; ".join(f"{number} x {result}" for result, number in sorted(results.items()))
    player.record(f"{count} x {line} at n{at} with {headers}", all(it.startswith("200") for it in results), summary)


def play(player: Player) -> None:
    cluster = player.cluster
    for number in reversed(range(100)):
        cluster.request(f"PUT /v1/kv/app/{number}", b"v" * 5000)
    for query, headers in ways("$reader"):
        crowd(player, 300, f"GET /v1/kv/app/?recurse&index=$index&{query}", player.random.choice([1, 2]), headers)
    crowd(player, 1000, "GET /v1/kv/app/?recurse&index=$index", 1, delay=10)
    for mode in ("", "stale", "consistent"):
        crowd(player, 1000, f"GET /v1/kv/app/0?index=$index&{mode}", 2)
    for at in (1, 2):
        crowd(player, 200, "GET /v1/kv/app/?recurse", at)
        crowd(player, 100, "PUT /v1/kv/upload", at, body=b"v" * 400_000)
    cluster.kill(1)
    cluster.start(1, files=1024)
    cluster.settle()
    crowd(player, 400, "GET /v1/kv/app/0?index=$index", 1)
