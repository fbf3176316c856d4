#!/usr/bin/env python3
"""What the automatic repair of a killed node costs: the rate of durable SETs, and the size of its moves.

Four nodes hold eight shards of three replicas. KEYS (1000000) sets the number of 100-byte values, which 64 clients
overwrite all the time. PONTOON names the program (target/release/pontoon). It needs redis-benchmark and redis-cli.
"""

import os
import re
import time
from typing import Any

from local_cluster import LocalCluster, local_cluster

KEYS = int(os.environ.get("KEYS", "1000000"))
PLACEMENT = '[placement]\nshards = 8\nreplicas = 3\nrepair_after = "1m"\n'
# With this factor, `repair_after` takes 15 s. The rate before the repair is measured in that time.
SPEED = "4"


def sample(cluster: LocalCluster) -> tuple[float, int]:
    """The time, and the number of SETs so far."""
    stats = cluster.run("redis-cli", "-p", str(cluster.port), "info", "commandstats")
    calls = re.search(r"cmdstat_set:calls=(\d+)", stats)
    return time.monotonic(), int(calls[1]) if calls else 0


def rate(first: tuple[float, int], last: tuple[float, int]) -> float:
    return (last[1] - first[1]) / (last[0] - first[0])


def shards_on(cluster: LocalCluster, node: str) -> list[Any]:
    shards = cluster.ask("status")["shards"]
    return [shard for shard in shards if any(replica["node"] == node for replica in shard["replicas"])]


def measure(cluster: LocalCluster) -> None:
    load = [*cluster.benchmark("set", KEYS), "-c", "64"]
    cluster.run(*load, "-P", "32", "-n", str(3 * KEYS))
    cluster.start(*load, "-l")

    lost_bytes = sum(shard["bytes"] for shard in shards_on(cluster, "n4"))
    cluster.nodes["n4"].kill()
    cluster.wait_until(lambda: cluster.ask("autopilot").get("silent_ms", {}).get("n4", 0) > 10_000)
    before = sample(cluster)
    cluster.wait_until(lambda: bool(cluster.ask("autopilot", "log")))
    began = sample(cluster)
    cluster.wait_until(lambda: not shards_on(cluster, "n4"))
    ended = sample(cluster)
    planned_bytes = sum(decision["bytes"] for decision in cluster.ask("autopilot", "log"))
    usual, during = rate(before, began), rate(began, ended)
    print(f"the repair of {lost_bytes >> 20} MiB took {ended[0] - began[0]:.1f} s")
    print(f"bytes in the planned moves, to the dead node's: {planned_bytes / lost_bytes:.2f}")
    print(f"durable SETs/s during the repair, to just before it: {during:.0f} / {usual:.0f} = {during / usual:.2f}")


if __name__ == "__main__":
    with local_cluster(4, PLACEMENT, "--threads", "1", "--autopilot-speed", SPEED) as started:
        measure(started)
