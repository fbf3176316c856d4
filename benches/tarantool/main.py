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
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack, suppress
from pathlib import Path
from statistics import median
from subprocess import DEVNULL, PIPE
from typing import NamedTuple

HERE = Path(__file__).resolve().parent
HOST = "127.0.0.1"
ROUND_SECONDS = 1.6
START_TIMEOUT_SECONDS = 20
SHARDS_FILE = """version = 1

[tarantool]
username = "bench"
password = "bench"
leader = ["get"]

[[shard]]
name = "a"
kind = "tarantool"
servers = ["{address}"]
"""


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


class Server:
    """A process with its own port and directory, which end with `stack`."""

    def __init__(self, stack: ExitStack) -> None:
        with socket.socket() as listener:
            listener.bind((HOST, 0))
            self._port = listener.getsockname()[1]
        self._stack = stack
        self.address = f"{HOST}:{self._port}"
        self.directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="tarantool-")))

    def start(self, *command: str | Path) -> None:
        log = self.directory / "log"
        with log.open("wb") as output:
            self._process = subprocess.Popen(command, cwd=self.directory, stdin=DEVNULL, stdout=output, stderr=output)
        self._stack.enter_context(self._process)
        self._stack.callback(self._process.kill)
        deadline = time.monotonic() + START_TIMEOUT_SECONDS
        while self._process.poll() is None and time.monotonic() < deadline:
            with suppress(OSError), socket.create_connection((HOST, self._port), timeout=1):
                return
            time.sleep(0.05)
        sys.exit(f"{command[0]} did not start: {log.read_text(encoding='utf-8').strip()}")

    def cpu_microseconds(self) -> float:
        """The clock ID is the one that Linux's clock_getcpuclockid returns."""
        return time.clock_gettime(~self._process.pid << 3 | 2) * 1e6


def find_program(variable: str, default: str) -> str:
    name = os.environ.get(variable, default)
    path = shutil.which(name)
    if not path:
        sys.exit(f"cannot run {name}: set {variable} to the program's path")
    return os.path.abspath(path)


def start_routes(stack: ExitStack, pontoon: str, tarantool: str) -> dict[str, Server]:
    server = Server(stack)
    server.start(tarantool, HERE / "server.lua", server.address)
    router = Server(stack)
    router.start(tarantool, HERE / "server.lua", router.address, server.address)
    proxy = Server(stack)
    (proxy.directory / "shards.toml").write_text(SHARDS_FILE.format(address=server.address), encoding="utf-8")
    proxy.start(pontoon, "proxy", "--config", "shards.toml", "--workers", "1", "--listen", proxy.address)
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
        router_before = router.cpu_microseconds()
        server_before = server.cpu_microseconds()
        print(file=client.stdin, flush=True)
        result = client.stdout.readline()
        if not result:
            sys.exit("the client failed during the measurement")
        calls, seconds = map(float, result.split())
        return Sample(
            rate=calls / seconds,
            router_cpu=(router.cpu_microseconds() - router_before) / calls,
            server_cpu=(server.cpu_microseconds() - server_before) / calls,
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
    pontoon = find_program("PONTOON", "target/release/pontoon")
    tarantool = find_program("PONTOON_TARANTOOL", "tarantool")
    for program in pontoon, tarantool:
        print(subprocess.check_output([program, "--version"], text=True).splitlines()[0])
    # Exiting through an exception stops the servers and removes their files.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    with ExitStack() as stack:
        routes = start_routes(stack, pontoon, tarantool)
        for load in LOADS:
            samples: dict[str, list[Sample]] = {name: [] for name in routes}
            for _ in range(int(rounds)):
                for name, router in routes.items():
                    samples[name].append(measure(tarantool, load, router, routes["direct"]))
            report(load, samples)


if __name__ == "__main__":
    main()
