#!/usr/bin/env python3
"""The time of small changes to JSON documents of several sizes, and of setting, getting and loading whole ones.

One node runs behind a proxy. Small commands repeat in a script, which leaves out the round trip and the commit. Each figure is the median
of ROUNDS (5). PONTOON names the program (target/release/pontoon). It needs redis-cli.
"""

import json
import os
import socket
import statistics
import sys
import time
from pathlib import Path

from local_cluster import PROGRAM, local_cluster
from modules import resident_bytes

ROUNDS = int(os.environ.get("ROUNDS", "5"))
SIZES = [4_000, 1_000_000, 10_000_000]
REPEATS = 200
LOADED = 400
ONE_SHARD = "[placement]\nshards = 1\nreplicas = 1\n"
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


def milliseconds(port: int, *words: str) -> float:
    request = (f"*{len(words)}\r\n" + "".join(f"${len(word)}\r\n{word}\r\n" for word in words)).encode()
    times = []
    with socket.create_connection(("127.0.0.1", port)) as client, client.makefile("rb") as replies:
        for _ in range(ROUNDS):
            start = time.perf_counter()
            client.sendall(request)
            line = replies.readline()
            if line.startswith(b"$"):
                replies.read(int(line[1:]) + 2)
            elif not line.startswith((b"+", b":")):
                sys.exit(f"{words[0]} failed: {line.decode()}")
            times.append(time.perf_counter() - start)
    return 1000 * statistics.median(times)


def measure_loading(name: str, text: str) -> None:
    """Restarts a node whose snapshot has many copies of a document."""
    with local_cluster(1, ONE_SHARD, "--snapshot-entries", "1000") as cluster:
        empty = resident_bytes(cluster)
        client = ["redis-cli", "-p", str(cluster.port)]
        milliseconds(cluster.port, "JSON.SET", "key", "$", text)
        for number in range(1, LOADED):
            cluster.run(*client, "COPY", "key", str(number))

        def has_snapshot() -> bool:
            cluster.run(*client, "-r", "1000", "INCR", "entries")
            return any(file.stat().st_size > LOADED * len(text) for file in Path(cluster.directory).rglob("*.snapshot"))

        cluster.wait_until(has_snapshot)
        seconds = []
        for _ in range(ROUNDS):
            cluster.nodes["n1"].kill()
            cluster.nodes["n1"].wait()
            cluster.nodes["n1"] = cluster.start(PROGRAM, "node", "--name", "n1", "--data", "n1")
            cluster.wait_until(lambda: "object" in cluster.run(*client, "JSON.TYPE", "key"))
            ticks = Path(f"/proc/{cluster.nodes['n1'].pid}/stat").read_text(encoding="utf-8").split()[13:15]
            seconds.append(sum(map(int, ticks)) / os.sysconf("SC_CLK_TCK"))
        megabytes = LOADED * len(text) / 1e6
        memory = (resident_bytes(cluster) - empty) / 1e6 / megabytes
        print(f"{name}: loads {megabytes / statistics.median(seconds):.0f} MB per CPU second, in {memory:.2f} times its size")


def main() -> None:
    print(PROGRAM)
    with local_cluster(1, ONE_SHARD) as cluster:
        for size in SIZES:
            times = {"set all": milliseconds(cluster.port, "JSON.SET", "key", "$", document(size))}
            times["get all"] = milliseconds(cluster.port, "JSON.GET", "key")
            for command in SMALL_COMMANDS:
                times[command[0]] = milliseconds(cluster.port, "EVAL", SCRIPT, "1", "key", str(REPEATS), *command) / REPEATS
            print(f"{size:,} bytes:", ", ".join(f"{name} {value:.3f} ms" for name, value in times.items()), flush=True)
    measure_loading("1 MB", document(1_000_000))
    measure_loading("tiny members", json.dumps({f"{number:x}": 0 for number in range(100_000)}, separators=(",", ":")))


if __name__ == "__main__":
    main()
