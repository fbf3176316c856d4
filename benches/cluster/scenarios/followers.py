#!/usr/bin/env python3
"""What a mirror and a standby cost: lag, the highest write rate, CPU time, memory, bytes sent, and the time to take over.

Three nodes hold four shards, and a backup follows them with `--every 1s`. KEYS (300000) sets the number of 100-byte values.
PONTOON names the program (target/release/pontoon). It needs redis-server and redis-benchmark.
"""

import os
import signal
import subprocess
import sys
import time
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[3] / "tests"))

from harness import HOST, Client, Cluster, Server, encode, find_optimized_pontoon, table
from local_cluster import POLL_SECONDS, benchmark, local_cluster

KEYS = int(os.environ.get("KEYS", "300000"))
PLACEMENT = table("placement", shards=4, replicas=3)
LOAD_SECONDS = 12
TICK_SECONDS = 0.01
ELEMENTS = 1_000_000


def write(client: Client, commands: list[str]) -> int:
    """Sends commands whose replies are one line each, and returns the size of the requests."""
    requests = encode(*commands)
    client.send(requests)
    if errors := [line for line in client.read_lines(len(commands)) if line.startswith(b"-")]:
        raise RuntimeError(errors[0].decode())
    return len(requests)


def get(replica: Client, key: str) -> str:
    """Returns an empty string if the key is missing, or the replica is loading."""
    [reply] = replica.pipeline([f"GET {key}"], check=False)
    return reply.decode() if isinstance(reply, bytes) else ""


def peak_rate(cluster: Cluster, depth: int, requests: int) -> float:
    printed = benchmark(cluster, "set", KEYS, "-c", 64, "-P", depth, "-n", requests)
    return float(printed.splitlines()[-1].split(",")[1].strip('"'))


def lags(source: Client, replica: Client, per_second: float, seconds: float) -> list[float]:
    """Writes at this rate, and samples the age of the newest write that the replica has. The result is sorted."""
    value, written, ages = "x" * 100, 0, []
    began = time.monotonic()
    while (now := time.monotonic()) < began + seconds:
        due = int((now - began) * per_second)
        writes = [f"SET key:{number * 7919 % KEYS:012} {number}{value[8:]}" for number in range(written, due)]
        write(source, [*writes, f"SET clock {now}"])
        written = due
        ages.append(time.monotonic() - max(began, float(get(replica, "clock") or 0)))
        time.sleep(TICK_SECONDS)
    return sorted(ages)


def catch_up(cluster: Cluster, source: Client, replica: Client) -> None:
    mark = str(time.monotonic())
    write(source, [f"SET mark {mark}"])
    cluster.wait_until("the replica catches up", lambda: get(replica, "mark") == mark, pause=POLL_SECONDS)


def received_bytes(replica: Client) -> int:
    return int(replica.info("replication")["master_repl_offset"])


def usage(process: subprocess.Popen[bytes]) -> tuple[float, int]:
    """Waits for a process, and returns its CPU seconds and its peak memory in MiB."""
    _, _, used = os.wait4(process.pid, 0)
    return used.ru_utime + used.ru_stime, used.ru_maxrss >> 10


def empty_node(cluster: Cluster, name: str) -> Cluster:
    """Starts a node outside the cluster, to restore the backup to."""
    target = cluster.enter_context(Cluster(cluster.program))
    target.add_node(name)
    target.write_config([table("placement", shards=4, replicas=1)])
    target.start_node(name).wait_until_listening()
    return target


def measure_takeover(cluster: Cluster) -> None:
    restore = [cluster.program, "restore", str(cluster.directory / "backup")]
    cold_node = empty_node(cluster, "cold")
    warm_node = empty_node(cluster, "warm")
    began = time.monotonic()
    cold_node.run(*restore, timeout=None)
    cold = time.monotonic() - began
    standby = warm_node.spawn("standby", [*restore, "--standby"], stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
    assert standby.stdout and any(b"the standby is ready" in line for line in standby.stdout)
    began = time.monotonic()
    standby.send_signal(signal.SIGUSR1)
    standby.communicate()
    assert standby.returncode == 0
    warm = time.monotonic() - began
    print(f"takeover, to a restore whose log is three times the data: {warm:.2f} s / {cold:.2f} s = {warm / cold:.2f}")


def measure_small_changes(cluster: Cluster, source: Client, replica: Client) -> None:
    for command, element in (("RPUSH list", "element-{0}"), ("HSET hash", "field-{0} value-{0}")):
        for first in range(0, ELEMENTS, 1000):
            write(source, [f"{command} " + " ".join(element.format(number) for number in range(first, first + 1000))])
        catch_up(cluster, source, replica)
        before = received_bytes(replica)
        sent = write(source, [f"{command} {element.format(ELEMENTS + number)}" for number in range(1000)])
        catch_up(cluster, source, replica)
        ratio = (received_bytes(replica) - before) / sent
        print(f"bytes for 1,000 times {command.split()[0]} to a million elements, to the requests': {ratio:.2f}")


def measure(cluster: Cluster) -> None:
    peak_rate(cluster, 32, 3 * KEYS)
    peak = peak_rate(cluster, 1, 100_000)
    cluster.spawn("backup", [cluster.program, "backup", "backup", "--follow", "--every", "1s"])
    check = [cluster.program, "backup", "backup", "--check"]
    cluster.wait_until("the backup is complete", lambda: cluster.spawn("check", check).wait() == 0, pause=POLL_SECONDS)
    mirror = Server(cluster, "mirror")
    mirror.start(cluster.program, "mirror", "backup", "--listen", mirror.address)
    redis = Server(cluster, "redis")
    redis.start("redis-server", "--bind", HOST, "--port", redis.port, "--save", "", "--replicaof", HOST, mirror.port)
    redis.wait_until_serving()
    source = cluster.enter_context(cluster.proxies[0].connect())
    replica = cluster.enter_context(redis.connect())
    catch_up(cluster, source, replica)

    began = time.monotonic()
    highest = peak_rate(cluster, 32, 3 * KEYS)
    ended = time.monotonic()
    catch_up(cluster, source, replica)
    print(f"after {ended - began:.1f} s of {highest:.0f} SETs/s, the replica had all {time.monotonic() - ended:.1f} s later")
    measure_takeover(cluster)

    ages = lags(source, replica, peak / 2, LOAD_SECONDS)
    print(f"lag at {peak / 2:.0f} SETs/s: median {ages[len(ages) // 2]:.2f} s, p99 {ages[len(ages) * 99 // 100]:.2f} s")
    measure_small_changes(cluster, source, replica)

    os.kill(mirror.process.pid, signal.SIGTERM)
    cpu, memory = usage(mirror.process)
    mirror.wait()
    check_cpu, check_memory = usage(cluster.spawn("check", check))
    print(f"the mirror's CPU time, to `backup --check`: {cpu:.1f} s / {check_cpu:.1f} s = {cpu / check_cpu:.2f}")
    print(f"its peak memory: {memory} MiB / {check_memory} MiB = {memory / check_memory:.2f}")


if __name__ == "__main__":
    with local_cluster(find_optimized_pontoon(), 3, [PLACEMENT]) as started:
        measure(started)
