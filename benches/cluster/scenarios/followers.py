#!/usr/bin/env python3
"""What a mirror and a standby cost: lag, the highest write rate, CPU time, memory, bytes sent, and the time to take over.

Three nodes hold four shards, and a backup follows them with `--every 1s`. KEYS (300000) sets the number of 100-byte values.
PONTOON names the program (target/release/pontoon). It needs redis-server, redis-benchmark and redis-cli.
"""

import os
import signal
import socket
import subprocess
import time

from local_cluster import PROGRAM, LocalCluster, free_port, local_cluster

KEYS = int(os.environ.get("KEYS", "300000"))
PLACEMENT = "[placement]\nshards = 4\nreplicas = 3\n"
LOAD_SECONDS = 12
TICK_SECONDS = 0.01
ELEMENTS = 1_000_000


class Client:
    """Sends commands whose replies are one line each, or a short string."""

    def __init__(self, port: int) -> None:
        self._file = socket.create_connection(("127.0.0.1", port)).makefile("rwb")

    def pipeline(self, commands: list[str]) -> int:
        """Returns the size of the requests."""
        sent = self._send(commands)
        for _ in commands:
            if (reply := self._file.readline()).startswith(b"-"):
                raise RuntimeError(reply.decode())
        return sent

    def get(self, key: str) -> str:
        self._send([f"GET {key}"])
        has_value = self._file.readline()[:2] not in (b"$-", b"-L")
        return self._file.readline().decode().strip() if has_value else ""

    def _send(self, commands: list[str]) -> int:
        words = [command.split() for command in commands]
        text = "".join(f"*{len(each)}\r\n" + "".join(f"${len(w)}\r\n{w}\r\n" for w in each) for each in words)
        self._file.write(text.encode())
        self._file.flush()
        return len(text)


def peak_rate(cluster: LocalCluster, depth: int, requests: int) -> float:
    printed = cluster.run(*cluster.benchmark("set", KEYS), "-c", "64", "-P", str(depth), "-n", str(requests))
    return float(printed.splitlines()[-1].split(",")[1].strip('"'))


def lags(source: Client, replica: Client, per_second: float, seconds: float) -> list[float]:
    """Writes at this rate, and samples the age of the newest write that the replica has. The result is sorted."""
    value, written, ages = "x" * 100, 0, []
    began = time.monotonic()
    while (now := time.monotonic()) < began + seconds:
        due = int((now - began) * per_second)
        writes = [f"SET key:{number * 7919 % KEYS:012} {number}{value[8:]}" for number in range(written, due)]
        source.pipeline([*writes, f"SET clock {now}"])
        written = due
        ages.append(time.monotonic() - max(began, float(replica.get("clock") or 0)))
        time.sleep(TICK_SECONDS)
    return sorted(ages)


def catch_up(cluster: LocalCluster, source: Client, replica: Client) -> None:
    mark = str(time.monotonic())
    source.pipeline([f"SET mark {mark}"])
    cluster.wait_until(lambda: replica.get("mark") == mark)


def received_bytes(cluster: LocalCluster, port: int) -> int:
    return int(cluster.run("redis-cli", "-p", str(port), "info", "replication").split("master_repl_offset:")[1].split()[0])


def usage(process: subprocess.Popen[bytes]) -> tuple[float, int]:
    """Waits for a process, and returns its CPU seconds and its peak memory in MiB."""
    _, _, used = os.wait4(process.pid, 0)
    return used.ru_utime + used.ru_stime, used.ru_maxrss >> 10


def empty_node(cluster: LocalCluster, name: str) -> list[str]:
    """Starts a node outside the cluster. Returns the command that restores the backup to it."""
    with open(f"{cluster.directory}/{name}.toml", "w", encoding="utf-8") as file:
        file.write("version = 1\n[placement]\nshards = 4\nreplicas = 1\n")
        file.write(f'[[node]]\nname = "{name}"\naddr = "127.0.0.1:{free_port()}"\n')
    cluster.start(PROGRAM, "node", "--config", f"{name}.toml", "--name", name, "--data", name)
    cluster.wait_until(lambda: os.path.isdir(f"{cluster.directory}/{name}"))
    return [PROGRAM, "restore", "backup", "--config", f"{name}.toml"]


def measure_takeover(cluster: LocalCluster) -> None:
    restore, standby_command = empty_node(cluster, "cold"), [*empty_node(cluster, "warm"), "--standby"]
    began = time.monotonic()
    subprocess.run(restore, cwd=cluster.directory, capture_output=True, check=True)
    cold = time.monotonic() - began
    with subprocess.Popen(standby_command, cwd=cluster.directory, stdout=subprocess.PIPE, stderr=subprocess.STDOUT) as standby:
        assert standby.stdout and any(b"the standby is ready" in line for line in standby.stdout)
        began = time.monotonic()
        standby.send_signal(signal.SIGUSR1)
        standby.stdout.read()
    assert standby.returncode == 0
    warm = time.monotonic() - began
    print(f"takeover, to a restore whose log is three times the data: {warm:.2f} s / {cold:.2f} s = {warm / cold:.2f}")


def measure_small_changes(cluster: LocalCluster, source: Client, replica: Client, replica_port: int) -> None:
    for command, element in (("RPUSH list", "element-{0}"), ("HSET hash", "field-{0} value-{0}")):
        for first in range(0, ELEMENTS, 1000):
            source.pipeline([f"{command} " + " ".join(element.format(number) for number in range(first, first + 1000))])
        catch_up(cluster, source, replica)
        before = received_bytes(cluster, replica_port)
        sent = source.pipeline([f"{command} {element.format(ELEMENTS + number)}" for number in range(1000)])
        catch_up(cluster, source, replica)
        ratio = (received_bytes(cluster, replica_port) - before) / sent
        print(f"bytes for 1,000 times {command.split()[0]} to a million elements, to the requests': {ratio:.2f}")


def measure(cluster: LocalCluster) -> None:
    peak_rate(cluster, 32, 3 * KEYS)
    peak = peak_rate(cluster, 1, 100_000)
    cluster.start(PROGRAM, "backup", "backup", "--follow", "--every", "1s")
    cluster.wait_until(lambda: cluster.start(PROGRAM, "backup", "backup", "--check").wait() == 0)
    mirror_port, replica_port = free_port(), free_port()
    mirror = cluster.start(PROGRAM, "mirror", "backup", "--listen", f"127.0.0.1:{mirror_port}")
    cluster.start("redis-server", "--port", str(replica_port), "--save", "", "--replicaof", "127.0.0.1", str(mirror_port))
    cluster.wait_until(lambda: "PONG" in cluster.run("redis-cli", "-p", str(replica_port), "ping"))
    source, replica = Client(cluster.port), Client(replica_port)
    catch_up(cluster, source, replica)

    began = time.monotonic()
    highest = peak_rate(cluster, 32, 3 * KEYS)
    ended = time.monotonic()
    catch_up(cluster, source, replica)
    print(f"after {ended - began:.1f} s of {highest:.0f} SETs/s, the replica had all {time.monotonic() - ended:.1f} s later")
    measure_takeover(cluster)

    ages = lags(source, replica, peak / 2, LOAD_SECONDS)
    print(f"lag at {peak / 2:.0f} SETs/s: median {ages[len(ages) // 2]:.2f} s, p99 {ages[len(ages) * 99 // 100]:.2f} s")
    measure_small_changes(cluster, source, replica, replica_port)

    os.kill(mirror.pid, signal.SIGTERM)
    (cpu, memory), (check_cpu, check_memory) = usage(mirror), usage(cluster.start(PROGRAM, "backup", "backup", "--check"))
    print(f"the mirror's CPU time, to `backup --check`: {cpu:.1f} s / {check_cpu:.1f} s = {cpu / check_cpu:.2f}")
    print(f"its peak memory: {memory} MiB / {check_memory} MiB = {memory / check_memory:.2f}")


if __name__ == "__main__":
    with local_cluster(3, PLACEMENT) as started:
        measure(started)
