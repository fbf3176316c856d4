#!/usr/bin/env python3
"""The time of small changes to JSON documents of several sizes, and of setting, getting and loading whole ones.

One node runs behind a proxy. Small commands repeat in a script, which leaves out the round trip and the commit. Each figure is the median
of ROUNDS (5). PONTOON names the program (target/release/pontoon).
"""

import json
import os
import statistics
import sys
import time
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[3] / "tests"))

from harness import Server, encode, find_optimized_pontoon, table
from local_cluster import POLL_SECONDS, local_cluster

ROUNDS = int(os.environ.get("ROUNDS", "5"))
SIZES = [4_000, 1_000_000, 10_000_000]
REPEATS = 200
LOADED = 400
ONE_SHARD = table("placement", shards=1, replicas=1)
SCRIPT = "for i = 1, ARGV[1] do redis.call(ARGV[2], KEYS[1], unpack(ARGV, 3)) end return 0"
SMALL_COMMANDS = [
    ["JSON.GET", "$.list[-1].id"],
    ["JSON.SET", "$.index.last", "1"],
    ["JSON.ARRAPPEND", "$.list", "1"],
    ["JSON.DEL", "$.list[-1]"],
]


def document(size: int) -> str:
    """Half is an array, and half a wide object."""
    items = [{"id": 100_000 + number, "text": "x" * 72} for number in range(size // 200)]
    index = {f"k{item['id']}": item for item in items}
    return json.dumps({"list": items, "index": {**index, "last": 0}}, separators=(",", ":"))


def milliseconds(proxy: Server, *words: str) -> float:
    request = encode(words)
    times = []
    with proxy.connect() as client:
        for _ in range(ROUNDS):
            start = time.perf_counter()
            client.send(request)
            client.receive(1)
            times.append(time.perf_counter() - start)
    return 1000 * statistics.median(times)


def measure_loading(program: str, name: str, text: str) -> None:
    """Restarts a node whose snapshot has many copies of a document."""
    with local_cluster(program, 1, [ONE_SHARD], "--snapshot-entries", "1000") as cluster:
        node = cluster.nodes["n1"]
        [proxy] = cluster.proxies
        empty = node.memory_bytes("VmRSS")
        milliseconds(proxy, "JSON.SET", "key", "$", text)
        for number in range(1, LOADED):
            proxy.call("COPY", "key", number)

        def has_snapshot() -> bool:
            with proxy.connect() as client:
                for _ in range(1000):
                    client.call("INCR", "entries")
            return any(file.stat().st_size > LOADED * len(text) for file in cluster.directory.rglob("*.snapshot"))

        cluster.wait_until("the node has a snapshot", has_snapshot, pause=POLL_SECONDS)
        seconds = []
        for _ in range(ROUNDS):
            node.kill()
            cluster.start_node("n1")
            cluster.wait_until("the node has loaded it", lambda: proxy.call("JSON.TYPE", "key"), pause=POLL_SECONDS)
            seconds.append(node.cpu_seconds())
        megabytes = LOADED * len(text) / 1e6
        memory = (node.memory_bytes("VmRSS") - empty) / 1e6 / megabytes
        print(f"{name}: loads {megabytes / statistics.median(seconds):.0f} MB per CPU second, in {memory:.2f} times its size")


def main() -> None:
    program = find_optimized_pontoon()
    print(program)
    with local_cluster(program, 1, [ONE_SHARD]) as cluster:
        [proxy] = cluster.proxies
        for size in SIZES:
            times = {"set all": milliseconds(proxy, "JSON.SET", "key", "$", document(size))}
            times["get all"] = milliseconds(proxy, "JSON.GET", "key")
            for command in SMALL_COMMANDS:
                times[command[0]] = milliseconds(proxy, "EVAL", SCRIPT, "1", "key", str(REPEATS), *command) / REPEATS
            print(f"{size:,} bytes:", ", ".join(f"{name} {value:.3f} ms" for name, value in times.items()), flush=True)
    measure_loading(program, "1 MB", document(1_000_000))
    members = {f"{number:x}": 0 for number in range(100_000)}
    measure_loading(program, "tiny members", json.dumps(members, separators=(",", ":")))


if __name__ == "__main__":
    main()
