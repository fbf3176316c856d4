#!/usr/bin/env python3
"""The rate of 100 concurrent callers on one ioredis connection, at order limit 4 and at the default, `all`.

Three nodes with four shards run behind a proxy. ROUNDS (5) alternates the two limits. PONTOON names the program (target/release/pontoon).
It needs redis-benchmark and node, with ioredis in NODE_PATH.
"""

import os
import statistics
import subprocess
import sys
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[3] / "tests"))

from harness import find_optimized_pontoon, table
from local_cluster import benchmark, local_cluster

ROUNDS = int(os.environ.get("ROUNDS", "5"))
KEYS = 10_000
CLIENT = """
const [port, keys, order, writePercent] = process.argv.slice(1);
const redis = new (require("ioredis"))(Number(port), "127.0.0.1");
const value = "x".repeat(100);
async function call(until) {
  let count = 0;
  for (; Date.now() < until; count++) {
    const key = "key:" + String(Math.floor(Math.random() * keys)).padStart(12, "0");
    await (Math.random() * 100 < writePercent ? redis.set(key, value) : redis.get(key));
  }
  return count;
}
async function rate(seconds) {
  const counts = await Promise.all(Array(100).fill(Date.now() + 1000 * seconds).map(call));
  return counts.reduce((sum, count) => sum + count) / seconds;
}
redis.call("CLIENT", "ORDER", order).then(async () => {
  await rate(0.5);
  console.log(await rate(2));
  redis.disconnect();
});
"""


def rate(port: int, order: str, write_percent: int) -> float:
    return float(subprocess.check_output(["node", "-e", CLIENT, str(port), str(KEYS), order, str(write_percent)]))


def main() -> None:
    program = find_optimized_pontoon()
    print(f"{program}\n| requests/s | 4 | all | ratio |\n| --- | --- | --- | --- |")
    with local_cluster(program, 3, [table("placement", shards=4, replicas=3)]) as cluster:
        benchmark(cluster, "set", KEYS, "-P", 32, "-n", 10 * KEYS)
        port = cluster.proxies[0].port
        for write_percent in [0, 10, 100]:
            rounds = [[rate(port, order, write_percent) for order in ("4", "all")] for _ in range(ROUNDS)]
            ratios = [ordered / unordered for unordered, ordered in rounds]
            unordered, ordered = (statistics.median(side) for side in zip(*rounds, strict=True))
            spread = f"{statistics.median(ratios):.2f} ({min(ratios):.2f}-{max(ratios):.2f})"
            print(f"| {write_percent}% SET | {unordered:,.0f} | {ordered:,.0f} | {spread} |", flush=True)


if __name__ == "__main__":
    main()
