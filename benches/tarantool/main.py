#!/usr/bin/env python3
"""The cost of calling Tarantool through the proxy, compared with a direct connection and with a Lua router.

A net.box client reads 100 bytes by a procedure. The proxy has one worker. The Lua router is a Tarantool that forwards
through one net.box connection. All three routes lead to the same server, and alternate within each round.

Figures are medians, and CPU times are microseconds of user and system time per call. `!` marks a missed target.
The client has one thread, which can limit the rates. A run takes about a minute.

Needs Linux. Exits with 1 if a measurement failed.

environment:
  PONTOON            the program to measure (target/release/pontoon)
  PONTOON_TARANTOOL  the Tarantool for the server, the router and the client (tarantool)
  ROUNDS             measured rounds of each load and route (5)
"""

import argparse
import os
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path
from statistics import median
from subprocess import PIPE
from typing import NamedTuple

sys.path.append(str(Path(__file__).resolve().parents[2] / "tests"))

from harness import (
    Cluster,
    Processes,
    Server,
    find_optimized_pontoon,
    find_program,
    table,
    version,
)

HERE = Path(__file__).resolve().parent
ROUND_SECONDS = 1.6


class Load(NamedTuple):
    connections: int
    calls_in_flight: int
    cpu_ratio_max: float
    rate_ratio_min: float


LOADS = [
    Load(connections=4, calls_in_flight=32, cpu_ratio_max=0.5, rate_ratio_min=0.6),
    Load(connections=64, calls_in_flight=1, cpu_ratio_max=1.2, rate_ratio_min=0.5),
]


class Sample(NamedTuple):
    rate: float
    router_cpu: float
    server_cpu: float


def start_tarantool(stack: ExitStack, tarantool: str, name: str, *upstream: str) -> Server:
    # Each Tarantool needs its own directory.
    server = Server(stack.enter_context(Processes()), name)
    server.start(tarantool, HERE / "server.lua", server.address, *upstream)
    server.wait_until_listening()
    return server


def start_routes(cluster: Cluster, tarantool: str) -> dict[str, Server]:
    server = start_tarantool(cluster, tarantool, "server")
    router = start_tarantool(cluster, tarantool, "router", server.address)
    settings = table("tarantool", username="bench", password="bench", leader=["get"])
    cluster.write_config([settings, table("[shard]", name="a", kind="tarantool", servers=[server.address])])
    # `start_proxy` would wait for a reply in RESP.
    proxy = Server(cluster, "proxy")
    proxy.start(cluster.program, "proxy", "--workers", 1, "--listen", proxy.address)
    proxy.wait_until_listening()
    return {"direct": server, "Lua router": router, "proxy": proxy}


def measure(tarantool: str, load: Load, router: Server, server: Server) -> Sample:
    arguments = [HERE / "load.lua", router.address, load.connections, load.calls_in_flight, ROUND_SECONDS]
    with ExitStack() as stack:
        client = subprocess.Popen([tarantool, *map(str, arguments)], stdin=PIPE, stdout=PIPE, text=True)
        stack.enter_context(client)
        stack.callback(client.kill)
        assert client.stdout
        if not client.stdout.readline():
            sys.exit("the client failed during the warm-up")
        router_before = router.cpu_seconds()
        server_before = server.cpu_seconds()
        print(file=client.stdin, flush=True)
        result = client.stdout.readline()
        if not result:
            sys.exit("the client failed during the measurement")
        calls, seconds = map(float, result.split())
        return Sample(
            rate=calls / seconds,
            router_cpu=(router.cpu_seconds() - router_before) / calls * 1e6,
            server_cpu=(server.cpu_seconds() - server_before) / calls * 1e6,
        )


def report(load: Load, samples: dict[str, list[Sample]]) -> None:
    medians = {name: Sample(*map(median, zip(*rounds, strict=True))) for name, rounds in samples.items()}
    print(f"\n{load.connections} connections, {load.calls_in_flight} in flight on each")
    print(f"{'route':12}{'calls/s':>10}{'router CPU':>12}{'server CPU':>12}")
    for name, sample in medians.items():
        router_cpu = "-" if name == "direct" else f"{sample.router_cpu:.2f}"
        print(f"{name:12}{sample.rate:10,.0f}{router_cpu:>12}{sample.server_cpu:12.2f}")
    cpu_ratio = medians["proxy"].router_cpu / medians["Lua router"].router_cpu
    mark = " !" if cpu_ratio > load.cpu_ratio_max else ""
    print(f"CPU, proxy to Lua router: {cpu_ratio:.2f} (target: at most {load.cpu_ratio_max}){mark}")
    rate_ratio = medians["proxy"].rate / medians["direct"].rate
    mark = " !" if rate_ratio < load.rate_ratio_min else ""
    print(f"rate, proxy to direct:    {rate_ratio:.2f} (target: at least {load.rate_ratio_min}){mark}", flush=True)


def main() -> None:
    argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter).parse_args()
    rounds = os.environ.get("ROUNDS", "5")
    if not rounds.isdecimal() or int(rounds) < 1:
        sys.exit("ROUNDS must be at least 1")
    pontoon = find_optimized_pontoon()
    tarantool = find_program("PONTOON_TARANTOOL", "tarantool")
    print(version(pontoon))
    print(version(tarantool))
    with Cluster(pontoon) as cluster:
        routes = start_routes(cluster, tarantool)
        for load in LOADS:
            samples: dict[str, list[Sample]] = {name: [] for name in routes}
            for _ in range(int(rounds)):
                for name, router in routes.items():
                    samples[name].append(measure(tarantool, load, router, routes["direct"]))
            report(load, samples)


if __name__ == "__main__":
    main()
