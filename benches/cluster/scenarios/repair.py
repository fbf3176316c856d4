#!/usr/bin/env python3
"""What the automatic repair of a killed node costs: the rate of durable SETs, and the size of its moves.

Four nodes hold eight shards of three replicas. KEYS (1000000) sets the number of 100-byte values, which 64 clients
overwrite all the time. PONTOON names the program (target/release/pontoon). It needs redis-benchmark.
"""

import os
import re
import sys
import time
from pathlib import Path
from typing import Any

sys.path.append(str(Path(__file__).resolve().parents[3] / "tests"))

from harness import Cluster, find_optimized_pontoon, table
from local_cluster import POLL_SECONDS, benchmark, benchmark_command, local_cluster

KEYS = int(os.environ.get("KEYS", "1000000"))
PLACEMENT = table("placement", shards=8, replicas=3, repair_after="1m")
# With this factor, `repair_after` takes 15 s. The rate before the repair is measured in that time.
SPEED = "4"


def sample(cluster: Cluster) -> tuple[float, int]:
    """The time, and the number of SETs so far."""
    stats = cluster.proxies[0].call("INFO", "commandstats").decode()
    calls = re.search(r"cmdstat_set:calls=(\d+)", stats)
    return time.monotonic(), int(calls[1]) if calls else 0


def rate(first: tuple[float, int], last: tuple[float, int]) -> float:
    return (last[1] - first[1]) / (last[0] - first[0])


def shards_on(cluster: Cluster, node: str) -> list[Any]:
    shards = cluster.json("status")["shards"]
    return [shard for shard in shards if any(replica["node"] == node for replica in shard["replicas"])]


def silent_ms(cluster: Cluster, node: str) -> int:
    return cluster.json("autopilot").get("silent_ms", {}).get(node, 0)


def measure(cluster: Cluster) -> None:
    benchmark(cluster, "set", KEYS, "-c", 64, "-P", 32, "-n", 3 * KEYS)
    cluster.spawn("load", [*benchmark_command(cluster.proxies[0], "set", KEYS), "-c", 64, "-l"])

    lost_bytes = sum(shard["bytes"] for shard in shards_on(cluster, "n4"))
    cluster.nodes["n4"].kill()
    cluster.wait_until("n4 is silent for 10 s", lambda: silent_ms(cluster, "n4") > 10_000, pause=POLL_SECONDS)
    before = sample(cluster)
    cluster.wait_until("the repair begins", lambda: cluster.json("autopilot", "log"), pause=POLL_SECONDS)
    began = sample(cluster)
    cluster.wait_until("the repair ends", lambda: not shards_on(cluster, "n4"), pause=POLL_SECONDS)
    ended = sample(cluster)
    planned_bytes = sum(decision["bytes"] for decision in cluster.json("autopilot", "log"))
    usual, during = rate(before, began), rate(began, ended)
    print(f"the repair of {lost_bytes >> 20} MiB took {ended[0] - began[0]:.1f} s")
    print(f"bytes in the planned moves, to the dead node's: {planned_bytes / lost_bytes:.2f}")
    print(f"durable SETs/s during the repair, to just before it: {during:.0f} / {usual:.0f} = {during / usual:.2f}")


if __name__ == "__main__":
    program = find_optimized_pontoon()
    with local_cluster(program, 4, [PLACEMENT], "--threads", "1", "--autopilot-speed", SPEED) as started:
        measure(started)
