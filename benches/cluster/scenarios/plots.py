#!/usr/bin/env python3
"""Measures and draws the plots of docs/performance.md: `benches/cluster/scenarios/plots.py [DIRECTORY]` (docs/plots).

Three single-threaded nodes, a proxy and the clients share the machine. PONTOON names the program
(target/release/pontoon). It needs redis-benchmark and matplotlib (Debian: python3-matplotlib).
"""

import asyncio
import csv
import itertools
import random
import sys
import time
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

sys.path.append(str(Path(__file__).resolve().parents[3] / "tests"))

from harness import HOST, Cluster, find_optimized_pontoon, shard
from local_cluster import POLL_SECONDS, benchmark, local_cluster
from matplotlib import pyplot, ticker

KEYS = 1_000_000
CLIENT_COUNTS = [1, 4, 16, 64, 256, 1024]
# The load during a failover or a reshard: each client sends one SET per interval.
PACED_CLIENTS = 20
INTERVAL_S = 0.01
BIN_S = 0.1
MARGIN_S = 3.0
# benches/search draws its plot with these too.
SVG_STYLE: dict[Any, str] = {"svg.fonttype": "none", "svg.hashsalt": "pontoon", "axes.titlesize": "medium"}
SVG_METADATA = {"Date": None, "Creator": None}


def shards(*names: str) -> list[str]:
    return [shard(name, ["n1", "n2", "n3"]) for name in names]


def new_plot(title: str, x_label: str) -> Any:
    axes = pyplot.subplots(figsize=(7.5, 3), layout="constrained")[1]
    axes.set(title=title, xlabel=x_label, ylabel="latency, ms", yscale="log")
    axes.yaxis.set_major_locator(ticker.LogLocator(subs=(1, 3)))
    axes.yaxis.set_major_formatter("{x:g}")
    axes.minorticks_off()
    axes.grid(alpha=0.3)
    return axes


def save(axes: Any, path: Path) -> None:
    axes.legend(loc="upper left", bbox_to_anchor=(1, 1), frameon=False)
    axes.figure.savefig(path, metadata=SVG_METADATA)


def plot_throughput(cluster: Cluster, path: Path) -> None:
    axes = new_plot("One shard, 1 to 1,024 clients without pipelining", "thousands of requests a second")
    for test, colour in [("set", "C0"), ("get", "C1")]:
        rows = []
        for clients in CLIENT_COUNTS:
            count = min(200_000, 8000 * clients)
            output = benchmark(cluster, test, KEYS // 10, "-c", clients, "-n", count)
            rows.append(next(csv.DictReader(output.splitlines())))
        rates = [float(row["rps"]) / 1000 for row in rows]
        for quantile, style in [("p50", "o-"), ("p99", "o:")]:
            latencies = [float(row[f"{quantile}_latency_ms"]) for row in rows]
            axes.plot(rates, latencies, style, color=colour, label=f"{test.upper()} {quantile}")
    save(axes, path)


async def write(port: int, latencies: list[tuple[float, float]]) -> None:
    """Sends SETs on a schedule. Latency counts from when a request was due, so a stall counts for all that it delays."""
    reader, writer = await asyncio.open_connection(HOST, port)
    first = time.monotonic() + random.random() * INTERVAL_S
    answered = 0.0
    for number in itertools.count():
        due = first + number * INTERVAL_S
        await asyncio.sleep(due - time.monotonic())
        # The timer's own delay is not the cluster's.
        began = due if answered > due else time.monotonic()
        writer.write(f"SET key:{random.randrange(KEYS):012} {'v' * 100}\r\n".encode())
        reply = await reader.readline()
        if reply != b"+OK\r\n":
            raise RuntimeError(f"a SET got {reply!r}")
        answered = time.monotonic()
        latencies.append((due, (answered - began) * 1000))


async def plot_during(cluster: Cluster, title: str, event: Callable[[], Awaitable[None]], path: Path) -> None:
    latencies: list[tuple[float, float]] = []
    async with asyncio.TaskGroup() as tasks:
        clients = [tasks.create_task(write(cluster.proxies[0].port, latencies)) for _ in range(PACED_CLIENTS)]
        await asyncio.sleep(MARGIN_S + 1)
        began = time.monotonic()
        await event()
        took = time.monotonic() - began
        await asyncio.sleep(MARGIN_S)
        for client in clients:
            client.cancel()
    bins: dict[float, list[float]] = {}
    for due, latency in sorted(latencies):
        if due >= began - MARGIN_S:
            bins.setdefault((due - began) // BIN_S * BIN_S, []).append(latency)
    axes = new_plot(f"{title}, at {PACED_CLIENTS / INTERVAL_S:,.0f} SETs a second", "seconds")
    axes.axvspan(0, max(took, BIN_S / 4), color="0.85")
    axes.step(list(bins), [sorted(each)[len(each) // 2] for each in bins.values()], where="post", label="median")
    axes.step(list(bins), [max(each) for each in bins.values()], where="post", label="slowest")
    save(axes, path)
    print(f"{title}: {took:.1f} s; the slowest SET took {max(map(max, bins.values())):.0f} ms")


def plot_failover(cluster: Cluster, path: Path) -> None:
    leader = cluster.nodes[cluster.json("status")["shards"][0]["leader"]]

    async def kill() -> None:
        # Waiting for the exit here would stall the clients.
        leader.process.kill()

    asyncio.run(plot_during(cluster, "kill -9 of the leader", kill, path))
    leader.wait()


def plot_reshard(cluster: Cluster, path: Path) -> None:
    def has_all_slots() -> bool:
        return sum(abs(each["slots"] - 4096) <= 1 for each in cluster.json("status")["shards"]) == 4

    def add_shard() -> None:
        cluster.cli("reshard", "add-shard", "d", "--nodes", "n1,n2,n3", "--yes")
        cluster.wait_until("the new shard has its slots", has_all_slots, pause=POLL_SECONDS)

    benchmark(cluster, "set", KEYS, "-P", 32, "-n", 3 * KEYS)
    asyncio.run(plot_during(cluster, "Three shards become four", lambda: asyncio.to_thread(add_shard), path))


def main() -> None:
    program = find_optimized_pontoon()
    directory = Path(sys.argv[1] if len(sys.argv) > 1 else "docs/plots")
    directory.mkdir(exist_ok=True)
    pyplot.rcParams.update(SVG_STYLE)
    with local_cluster(program, 3, shards("a"), "--threads", "1") as cluster:
        plot_throughput(cluster, directory / "throughput.svg")
        plot_failover(cluster, directory / "failover.svg")
    with local_cluster(program, 3, shards("a", "b", "c"), "--threads", "1") as cluster:
        plot_reshard(cluster, directory / "reshard.svg")


if __name__ == "__main__":
    main()
