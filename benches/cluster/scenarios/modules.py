#!/usr/bin/env python3
"""JSON documents and Bloom filters, compared with the core types that they resemble.

One node runs behind a proxy, with 64 clients. ROUNDS (3) alternates the two sides of each ratio, and ITEMS (10000000) is the size of the
filter and of the set. PONTOON names the program (target/release/pontoon). It needs redis-benchmark.
"""

import json
import os
import statistics
import sys
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[3] / "tests"))

from harness import Cluster, find_optimized_pontoon, table
from local_cluster import local_cluster

ROUNDS = int(os.environ.get("ROUNDS", "3"))
ITEMS = int(os.environ.get("ITEMS", "10000000"))
KEYS = 10_000
# So many that nearly every item is new.
ITEM_NAMES = 2_000_000_000
BATCH = 100
ONE_SHARD = table("placement", shards=1, replicas=1)
SCRIPT = "for i = 1, 100 do redis.call(ARGV[1], KEYS[1], ARGV[2] .. i) end"


def document() -> str:
    """An order of 1 KiB, with its counter after its lines."""
    lines = [{"sku": f"item-{n:04}", "name": "Cotton shirt, blue", "price": 19.99, "in_stock": True} for n in range(11)]
    order = {"id": 4711, "customer": {"name": "Example Ltd", "city": "Lyon"}, "lines": lines, "views": 0, "note": ""}
    order["note"] = "x" * (1024 - len(json.dumps(order, separators=(",", ":"))))
    return json.dumps(order, separators=(",", ":"))


def rate(cluster: Cluster, command: list[str], names: int, depth: int, requests: int) -> float:
    flags = ["-p", str(cluster.proxies[0].port), "--csv", "-c", "64", "-r", str(names), "-P", str(depth)]
    printed = cluster.run("redis-benchmark", *flags, "-n", requests, *command, timeout=None).stdout
    return float(printed.splitlines()[-1].rsplit('","', 7)[1])


def compare(cluster: Cluster, ours: list[str], theirs: list[str], names: int, loads: dict[int, int]) -> None:
    """`loads` has the number of requests for each pipeline depth."""
    for depth, requests in loads.items():
        rounds = [[rate(cluster, it, names, depth, requests) for it in (ours, theirs)] for _ in range(ROUNDS)]
        ratios = [mine / other for mine, other in rounds]
        mine, other = (statistics.median(side) for side in zip(*rounds, strict=True))
        name = f"{ours[0]}, to {theirs[0]}" if ours[0] != "EVAL" else f"{ours[4]} in a script, to {theirs[4]}"
        spread = f"{statistics.median(ratios):.2f} ({min(ratios):.2f}-{max(ratios):.2f})"
        print(f"| {name}, pipeline {depth} | {mine:,.0f} | {other:,.0f} | {spread} |", flush=True)


def memory_after(program: str, command: list[str]) -> int:
    with local_cluster(program, 1, [ONE_SHARD]) as cluster:
        rate(cluster, command, ITEM_NAMES, 32, 400_000)
        return cluster.nodes["n1"].memory_bytes("VmRSS")


def main() -> None:
    program = find_optimized_pontoon()
    text, key = document(), "__rand_int__"
    writes = [["JSON.SET", f"j:{key}", "$", text], ["SET", f"s:{key}", text]]
    print(f"{program}\n| requests/s | measured | reference | ratio |\n| --- | --- | --- | --- |")
    with local_cluster(program, 1, [ONE_SHARD]) as cluster:
        # A few keys could stay absent, and `JSON.NUMINCRBY` would fail for those.
        fill = "for i = 0, ARGV[2] - 1 do redis.call('JSON.SET', string.format('j:%012d', i), '$', ARGV[1]) end"
        cluster.proxies[0].call("EVAL", fill, 0, text, KEYS)
        compare(cluster, writes[0], writes[1], KEYS, {1: 30_000, 32: 100_000})
        compare(cluster, ["JSON.GET", f"j:{key}"], ["GET", f"s:{key}"], KEYS, {1: 50_000, 32: 300_000})
        increments = [["JSON.NUMINCRBY", f"j:{key}", "$.views", "1"], ["HINCRBY", f"h:{key}", "views", "1"]]
        compare(cluster, increments[0], increments[1], KEYS, {1: 30_000, 32: 200_000})

        cluster.proxies[0].call("BF.RESERVE", "filter", "0.01", 2 * ITEMS)
        for name, target in [("BF.MADD", "filter"), ("SADD", "set")]:
            rate(cluster, [name, target, *[key] * BATCH], ITEM_NAMES, 1, ITEMS // BATCH)
        compare(cluster, ["BF.ADD", "filter", key], ["SADD", "set", key], ITEM_NAMES, {1: 30_000, 32: 150_000})
        scripts = [["EVAL", SCRIPT, "1", target, name, key] for name, target in [("BF.ADD", "filter"), ("SADD", "set")]]
        compare(cluster, scripts[0], scripts[1], ITEM_NAMES, {1: 2_000})
    ours, theirs = (memory_after(program, write) >> 20 for write in writes)
    print(f"| MiB resident with 400,000 documents, to strings | {ours} | {theirs} | {ours / theirs:.2f} |")


if __name__ == "__main__":
    main()
