#!/usr/bin/env python3
"""What requests and slot moves cost across three zones that are 30 ms apart. Exits with code 1 if a floor is missed.

Each zone is a network namespace with a node and a proxy. Round trips are counted with all leaders in one zone.
The data is in /dev/shm, so that disk syncs do not count as round trips. PONTOON names the program
(target/release/pontoon). It needs root, /dev/net/tun and ip.
"""

import ctypes
import fcntl
import multiprocessing
import os
import select
import socket
import struct
import subprocess
import sys
import time
from collections import deque
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

sys.path.append(str(Path(__file__).resolve().parents[3] / "tests"))

from harness import Client, Cluster, ErrorReply, encode, find_optimized_pontoon, table

ROUND_TRIP = 0.03
ADDRESSES = {"a": "10.0.0.1", "b": "10.0.0.2", "c": "10.0.0.3"}
REPEATS = 7
POLL_SECONDS = 0.1
REPLY_TIMEOUT_SECONDS = 10
CLIENTS = 32
WARM_UP_SECONDS = 2
LOAD_SECONDS = 6
SLOTS = 16384
# A batch has at most 64 slots, so the rate of a move depends on their size.
SLOT_BYTES = 4000
SCRIPT = "redis.call('incr',KEYS[1]);return(redis.call('incr',KEYS[2]))"

CLONE_NEWNET = 0x40000000
TUNSETIFF = 0x400454CA
IFF_TUN_NO_PI = 0x1001
IPV4_DESTINATION = slice(16, 20)


def call_libc(name: str, *args: int) -> None:
    if ctypes.CDLL(None, use_errno=True)[name](*args) != 0:
        sys.exit(f"{name}: {os.strerror(ctypes.get_errno())}; network namespaces need root")


def forward(devices: dict[bytes, int]) -> None:
    """Delays each packet by half a round trip. Unlike netem, this needs no kernel module besides TUN."""
    in_flight: deque[tuple[float, int, bytes]] = deque()
    while True:
        timeout = max(0, in_flight[0][0] - time.monotonic()) if in_flight else None
        for source in select.select(devices.values(), [], [], timeout)[0]:
            packet = os.read(source, 65536)
            if target := devices.get(packet[IPV4_DESTINATION]):
                in_flight.append((time.monotonic() + ROUND_TRIP / 2, target, packet))
        while in_flight and in_flight[0][0] <= time.monotonic():
            _, target, packet = in_flight.popleft()
            os.write(target, packet)


class Network:
    """A namespace for each zone, with routes only to the others."""

    def __init__(self) -> None:
        self._namespaces = {}
        devices = {}
        for zone, address in ADDRESSES.items():
            call_libc("unshare", CLONE_NEWNET)
            self._namespaces[zone] = os.open("/proc/thread-self/ns/net", os.O_RDONLY)
            device = os.open("/dev/net/tun", os.O_RDWR)
            fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", b"tun0", IFF_TUN_NO_PI))
            devices[socket.inet_aton(address)] = device
            for command in "link set lo up", f"addr add {address}/24 dev tun0", "link set tun0 up mtu 9000 qlen 10000":
                subprocess.run(["ip", *command.split()], check=True)
        multiprocessing.get_context("fork").Process(target=forward, args=(devices,), daemon=True).start()

    def enter(self, zone: str) -> None:
        """Puts this thread's new sockets and processes in a zone."""
        call_libc("setns", self._namespaces[zone], CLONE_NEWNET)


class Zones:
    """Starts a node and a proxy in each zone, named after it, and reaches them from the right namespace."""

    def __init__(self, cluster: Cluster, network: Network, shard_count: int, leader_zones: list[str]) -> None:
        self._cluster = cluster
        self._network = network
        for zone, address in ADDRESSES.items():
            cluster.add_node(zone, addr=f"{address}:7001", zone=zone)
        placement = table("placement", shards=shard_count, replicas=3)
        cluster.write_config([placement, table("access", links="secret"), table("balance", leader_zones=leader_zones)])
        cluster.cli("secret")
        for zone in ADDRESSES:
            self.enter(zone).start_node(zone, "--threads", 1)
        self.enter("a").init()
        self._proxies = {zone: self.enter(zone).start_proxy("--zone", zone, "--workers", 1) for zone in ADDRESSES}
        cluster.wait_until("the leaders are placed", lambda: self.leaders() == set(leader_zones), pause=POLL_SECONDS)
        for zone, proxy in self._proxies.items():
            network.enter(zone)
            proxy.wait_until_serving()

    def enter(self, zone: str) -> Cluster:
        self._network.enter(zone)
        return self._cluster

    def connect(self, zone: str) -> Client:
        """A connection to the proxy of a zone, from that zone."""
        return self.enter(zone).enter_context(Client(self._proxies[zone].port, timeout=REPLY_TIMEOUT_SECONDS))

    def shards(self) -> list[Any]:
        return [shard for shard in self.enter("a").json("status")["shards"] if shard["name"] != "catalog"]

    def leaders(self) -> set[str]:
        return {shard["leader"] for shard in self.shards()}

    def keys_of_two_shards(self) -> list[str]:
        keys = {}
        for key in (f"key:{number}" for number in range(100)):
            keys[self.enter("a").json("where", key)["shard"]] = key
            if len(keys) == 2:
                return list(keys.values())
        sys.exit("all keys are in one shard")


def report(*cells: object, is_met: bool = True) -> bool:
    print("| " + " | ".join(map(str, cells)) + (" |" if is_met else " **missed** |"), flush=True)
    return is_met


def heading(*cells: str) -> None:
    print()
    report(*cells)
    report(*["---"] * len(cells))


def round_trips(zones: Zones) -> bool:
    first, second = zones.keys_of_two_shards()
    keys = [first, second, *(f"other:{number}" for number in range(30))]
    zones.connect("a").pipeline([f"SET {key} 1" for key in keys])
    gets = [f"GET {key}" for key in keys]

    def row(name: str, commands: list[str], order: str = "4", goal: int = 0, floor: int = 0) -> bool:
        requests = encode(*commands)
        counts = []
        for zone in "a", "b":
            client = zones.connect(zone)
            client.call("CLIENT", "ORDER", order)
            seconds = []
            for _ in range(REPEATS):
                # A transaction's locks outlast its reply, and would delay the next request.
                client.call("MGET", first, second)
                began = time.monotonic()
                client.send(requests)
                client.receive(len(commands))
                seconds.append(time.monotonic() - began)
            counts.append(min(seconds) / ROUND_TRIP)
        # The fraction is processing time.
        is_met = not floor or round(max(counts)) <= floor
        return report(name, *(f"{count:.1f}" for count in counts), goal or "", floor or "", is_met=is_met)

    heading("round trips", "from the leader's zone", "from another zone", "goal", "floor")
    rows = [
        row("`SET`", [f"SET {first} 1"]),
        row("`strong` `GET`", gets[:1]),
        row("4 pipelined `GET`s", gets[:4], goal=1, floor=2),
        row("32 `GET`s at order limit `all`", gets, order="all", goal=1, floor=2),
        row("read-only `MULTI`, two shards", ["MULTI", *gets[:2], "EXEC"], goal=1, floor=2),
        row("writing `MULTI`, two shards", ["MULTI", f"SET {first} 1", f"SET {second} 1", "EXEC"]),
        row("script, two shards", [f"EVAL {SCRIPT} 2 {first} {second}"]),
    ]
    return all(rows)


def report_rate(name: str, rate: float, goal: int, floor: int) -> bool:
    return report(name, f"{rate:.1f}", goal, floor, is_met=rate >= floor)


def hot_keys(zones: Zones) -> bool:
    """The new key comes first, so that the transactions begin in different shards."""
    total, queue = zones.keys_of_two_shards()
    begin = time.monotonic() + WARM_UP_SECONDS
    end = begin + LOAD_SECONDS
    errors = []

    def count_commits(number: int) -> int:
        client = zones.connect(list(ADDRESSES)[number % len(ADDRESSES)])
        commits = 0
        while time.monotonic() < end:
            try:
                client.pipeline(["MULTI", f"SET {os.urandom(8).hex()} 1", f"INCR {total}", f"LPUSH {queue} 1", "EXEC"])
                commits += begin <= time.monotonic() < end
            except ErrorReply as error:
                errors.append(error)
        return commits

    with ThreadPoolExecutor(CLIENTS) as pool:
        rate = sum(pool.map(count_commits, range(CLIENTS))) / LOAD_SECONDS
    return report_rate(f"transactions/s on two hot keys and a new one ({len(errors)} failed)", rate, goal=130, floor=60)


def slot_move(zones: Zones) -> bool:
    """Drains a shard into one whose leader is in another zone. The time begins when the first slots have left."""
    client = zones.connect("a")
    depth = 512
    for start in range(0, SLOTS, depth):
        client.pipeline([f"SET {key} {os.urandom(SLOT_BYTES // 2).hex()}" for key in range(start, start + depth)])
    source = zones.shards()[0]
    samples = []

    def is_moved() -> bool:
        slots = next(shard["slots"] for shard in zones.shards() if shard["name"] == source["name"])
        if slots < source["slots"]:
            samples.append((time.monotonic(), slots))
        return slots == 0

    cluster = zones.enter("a")
    cluster.cli("reshard", "--yes", "set-weight", source["name"], "0")
    cluster.wait_until("the slots have moved", is_moved, pause=POLL_SECONDS)
    began, moved_slots = samples[0]
    ended, _ = samples[-1]
    rate = moved_slots * SLOT_BYTES / (ended - began) / 1e6
    return report_rate(f"MB/s of a slot move, {SLOT_BYTES} bytes per slot", rate, goal=8, floor=4)


def main() -> int:
    program = find_optimized_pontoon()
    network = Network()

    def measure(scenario: Callable[[Zones], bool], shard_count: int, leader_zones: list[str]) -> bool:
        with Cluster(program, parent=Path("/dev/shm"), timeout=60) as cluster:
            return scenario(Zones(cluster, network, shard_count, leader_zones))

    is_met = measure(round_trips, shard_count=3, leader_zones=["a"])
    heading("rate", "measured", "goal", "floor")
    is_met &= measure(hot_keys, shard_count=6, leader_zones=list(ADDRESSES))
    is_met &= measure(slot_move, shard_count=2, leader_zones=["a", "b"])
    return 0 if is_met else 1


if __name__ == "__main__":
    sys.exit(main())
