#!/usr/bin/env python3
"""How much data a node holds in a real container, and whether it still works when it is that full.

`keys` fills a node until it answers OOM, and likewise a Redis whose `maxmemory` is 75% of the container.
`churn` overwrites a full cache, with one shard and with eight, through snapshots, a backup and a `kill -9`. It exits with
1 if a write gets OOM, or if the kernel kills the node.
`rates` compares a node and a proxy that each have a container with a pair without one, whose node has `--max-memory 0`.

Needs Linux, root, and free disk space of five times the container, and for `rates` also redis-benchmark. `keys` takes
about ten minutes, `churn` five, and `rates` one.

environment:
  PONTOON        the program to measure (target/release/pontoon)
  REDIS_SERVER   the Redis to compare with (redis-server)
  CONTAINER_MIB  the size of the container (4096)
"""

import argparse
import itertools
import os
import random
import sys
import threading
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2] / "tests"))

from cgroup import container
from harness import (
    HOST,
    Cluster,
    ErrorReply,
    Processes,
    Server,
    find_optimized_pontoon,
    find_program,
    shard,
    table,
)
from rates import rates

CONTAINER_BYTES = int(os.environ.get("CONTAINER_MIB", "4096")) << 20
KEYS_PER_SCRIPT = 1000
SHAPES = {
    "strings of 10 bytes": "'SET', key, '0123456789'",
    "strings of 100 bytes": "'SET', key, string.rep('v', 100)",
    "hashes of 5 fields": "'HSET', key, 'name', 'n' .. i, 'age', i % 90, 'city', 'Lisbon', 'plan', 'free', 'seen', i",
}
CACHED_VALUE = b"v" * 1000
WRITES_PER_PIPELINE = 500


@contextmanager
def node_in_container(shards: int, policy: str) -> Iterator[Cluster]:
    with container(CONTAINER_BYTES) as launcher, Cluster(find_optimized_pontoon(), timeout=600) as cluster:
        cluster.add_node("n1")
        cluster.write_config([table("memory", policy=policy), *(shard(f"s{it}", ["n1"]) for it in range(shards))])
        cluster.start_node("n1", launcher=[*launcher, cluster.program])
        cluster.init()
        cluster.start_proxy("--workers", "1", "--deadline-ms", "30000")
        yield cluster


def fill(server: Server, write: str) -> int:
    """Returns the number of keys at the first OOM."""
    script = f"for i = ARGV[1] + 1, ARGV[2] + 0 do local key = string.format('user:%08d', i) redis.call({write}) end"
    with server.connect() as client:
        try:
            for start in itertools.count(0, KEYS_PER_SCRIPT):
                client.call("EVAL", script, 1, "user", start, start + KEYS_PER_SCRIPT)
        except ErrorReply as error:
            if "OOM" not in str(error):
                raise
        return client.call("DBSIZE")


def fill_pontoon(write: str) -> int:
    with node_in_container(1, "noeviction") as cluster:
        return fill(cluster.proxies[0], write)


def fill_redis(write: str) -> int:
    with Processes() as processes:
        redis = Server(processes, "redis")
        flags = ["--bind", HOST, "--port", str(redis.port), "--save", "", "--maxmemory", str(CONTAINER_BYTES * 3 // 4)]
        redis.start(find_program("REDIS_SERVER", "redis-server"), *flags)
        redis.wait_until_serving()
        return fill(redis, write)


def keys() -> bool:
    for name, write in SHAPES.items():
        with ThreadPoolExecutor() as pool:
            in_redis = pool.submit(fill_redis, write)
            ours = fill_pontoon(write)
            theirs = in_redis.result()
        print(f"{name}: {ours:,} keys, {theirs:,} in Redis, ratio {ours / theirs:.2f}", flush=True)
    return True


def overwrite(proxy: Server, stop: threading.Event) -> Counter[str]:
    """Writes random keys, of which the cache holds about half. Counts the replies by their first word."""
    key_count = CONTAINER_BYTES * 4 // 3 // len(CACHED_VALUE)
    replies: Counter[str] = Counter()
    with proxy.connect() as client:
        while not stop.is_set():
            writes = [("SET", f"k{random.randrange(key_count)}", CACHED_VALUE) for _ in range(WRITES_PER_PIPELINE)]
            for reply in client.pipeline(writes, check=False):
                replies[str(reply).split()[0] if isinstance(reply, ErrorReply) else "OK"] += 1
    return replies


def await_growth(cluster: Cluster, metric: str, amount: int) -> None:
    node = cluster.nodes["n1"]
    before = node.metric(metric)
    cluster.wait_until(f"{metric} grows", lambda: node.metric(metric) >= before + amount, pause=0.5)


def churn_with(shards: int) -> bool:
    stop = threading.Event()
    with ThreadPoolExecutor() as pool, node_in_container(shards, "allkeys-lru") as cluster:
        node = cluster.nodes["n1"]
        writer = pool.submit(overwrite, cluster.proxies[0], stop)
        try:
            await_growth(cluster, "pontoon_node_evicted_keys_total", 1)
            await_growth(cluster, "pontoon_node_snapshots_written_total", shards)
            cluster.cli("backup", cluster.directory / "backup")
            peak_bytes = node.memory_bytes("VmHWM")
            node.restart()
            cluster.proxies[0].wait_until_serving()
            await_growth(cluster, "pontoon_node_evicted_keys_total", 100_000)
        finally:
            stop.set()
        replies = writer.result()
        peak_share = max(peak_bytes, node.memory_bytes("VmHWM")) / CONTAINER_BYTES
        data_share = node.metric("pontoon_node_memory_used_bytes") / CONTAINER_BYTES
    print(f"shards: {shards}; data: {data_share:.0%}; peak: {peak_share:.0%}; replies: {dict(replies)}", flush=True)
    return "OOM" not in replies


def churn() -> bool:
    results = [churn_with(shards) for shards in [1, 8]]
    return all(results)


def main() -> None:
    parts = {"keys": keys, "churn": churn, "rates": lambda: rates(CONTAINER_BYTES)}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("part", choices=parts)
    sys.exit(not parts[parser.parse_args().part]())


if __name__ == "__main__":
    main()
