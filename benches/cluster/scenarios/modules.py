#!/usr/bin/env python3
"""JSON documents and Bloom filters, compared with the core types that they resemble.

One node runs behind a proxy, with 64 clients. ROUNDS (3) alternates the two sides of each ratio, and ITEMS (10000000) is the size of the
filter and of the set. PONTOON names the program (target/release/pontoon). It needs redis-benchmark and redis-cli.
"""

import json
import os
import statistics

from local_cluster import PROGRAM, LocalCluster, local_cluster

ROUNDS = int(os.environ.get("ROUNDS", "3"))
ITEMS = int(os.environ.get("ITEMS", "10000000"))
KEYS = 10_000
# So many that nearly every item is new.
ITEM_NAMES = 2_000_000_000
BATCH = 100
SCRIPT = "for i = 1, 100 do redis.call(ARGV[1], KEYS[1], ARGV[2] .. i) end"


def document() -> str:
    """An order of 1 KiB, with its counter after its lines."""
    lines = [{"sku": f"item-{n:04}", "name": "Cotton shirt, blue", "price": 19.99, "in_stock": True} for n in range(11)]
    order = {"id": 4711, "customer": {"name": "Example Ltd", "city": "Lyon"}, "lines": lines, "views": 0, "note": ""}
    order["note"] = "x" * (1024 - len(json.dumps(order, separators=(",", ":"))))
    return json.dumps(order, separators=(",", ":"))


def rate(cluster: LocalCluster, command: list[str], names: int, depth: int, requests: int) -> float:
    flags = ["-p", str(cluster.port), "--csv", "-c", "64", "-r", str(names), "-P", str(depth), "-n", str(requests)]
    return float(cluster.run("redis-benchmark", *flags, *command).splitlines()[-1].rsplit('","', 7)[1])


def compare(cluster: LocalCluster, ours: list[str], theirs: list[str], names: int, loads: dict[int, int]) -> None:
    """`loads` has the number of requests for each pipeline depth."""
    for depth, requests in loads.items():
        rounds = [[rate(cluster, it, names, depth, requests) for it in (ours, theirs)] for _ in range(ROUNDS)]
        ratios = [mine / other for mine, other in rounds]
        mine, other = (statistics.median(side) for side in zip(*rounds, strict=True))
        name = f"{ours[0]}, to {theirs[0]}" if ours[0] != "EVAL" else f"{ours[4]} in a script, to {theirs[4]}"
        spread = f"{statistics.median(ratios):.2f} ({min(ratios):.2f}-{max(ratios):.2f})"
        print(f"| {name}, pipeline {depth} | {mine:,.0f} | {other:,.0f} | {spread} |", flush=True)


def resident_bytes(cluster: LocalCluster) -> int:
    with open(f"/proc/{cluster.nodes['n1'].pid}/statm", encoding="ascii") as file:
        return int(file.read().split()[1]) * os.sysconf("SC_PAGE_SIZE")


def memory_after(command: list[str]) -> int:
    with local_cluster(1, "[placement]\nshards = 1\nreplicas = 1\n") as cluster:
        rate(cluster, command, ITEM_NAMES, 32, 400_000)
        return resident_bytes(cluster)


def main() -> None:
    text, key = document(), "__rand_int__"
    writes = [["JSON.SET", f"j:{key}", "$", text], ["SET", f"s:{key}", text]]
    print(f"{PROGRAM}\n| requests/s | measured | reference | ratio |\n| --- | --- | --- | --- |")
    with local_cluster(1, "[placement]\nshards = 1\nreplicas = 1\n") as cluster:
        # A few keys could stay absent, and `JSON.NUMINCRBY` would fail for those.
        fill = "for i = 0, ARGV[2] - 1 do redis.call('JSON.SET', string.format('j:%012d', i), '$', ARGV[1]) end"
        cluster.run("redis-cli", "-p", str(cluster.port), "EVAL", fill, "0", text, str(KEYS))
        compare(cluster, writes[0], writes[1], KEYS, {1: 30_000, 32: 100_000})
        compare(cluster, ["JSON.GET", f"j:{key}"], ["GET", f"s:{key}"], KEYS, {1: 50_000, 32: 300_000})
        increments = [["JSON.NUMINCRBY", f"j:{key}", "$.views", "1"], ["HINCRBY", f"h:{key}", "views", "1"]]
        compare(cluster, increments[0], increments[1], KEYS, {1: 30_000, 32: 200_000})

        cluster.run("redis-cli", "-p", str(cluster.port), "BF.RESERVE", "filter", "0.01", str(2 * ITEMS))
        for name, target in [("BF.MADD", "filter"), ("SADD", "set")]:
            rate(cluster, [name, target, *[key] * BATCH], ITEM_NAMES, 1, ITEMS // BATCH)
        compare(cluster, ["BF.ADD", "filter", key], ["SADD", "set", key], ITEM_NAMES, {1: 30_000, 32: 150_000})
        scripts = [["EVAL", SCRIPT, "1", target, name, key] for name, target in [("BF.ADD", "filter"), ("SADD", "set")]]
        compare(cluster, scripts[0], scripts[1], ITEM_NAMES, {1: 2_000})
    ours, theirs = (memory_after(write) >> 20 for write in writes)
    print(f"| MiB resident with 400,000 documents, to strings | {ours} | {theirs} | {ours / theirs:.2f} |")


if __name__ == "__main__":
    main()
