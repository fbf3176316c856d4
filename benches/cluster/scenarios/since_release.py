#!/usr/bin/env python3
"""Features that no other benchmark times, compared with the release that PONTOON_BEFORE names.

Each row runs on three nodes with four shards and one proxy, with a small and a large input. ROUNDS (3) alternates the two programs, and
arguments select the rows whose names contain them. PONTOON names the program (target/release/pontoon). It needs redis-server.
"""

import os
import resource
import statistics
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[3] / "tests"))

from harness import (
    Cluster,
    Server,
    batches,
    encode,
    find_optimized_pontoon,
    find_program,
    table,
)
from local_cluster import local_cluster

ROUNDS = int(os.environ.get("ROUNDS", "3"))
PLACEMENT = table("placement", shards=4, replicas=3)
VALUE = "v" * 100


@dataclass
class Trial:
    """One run of one row. The release lacks `evict` and target databases, so it does the same work without them."""

    program: str
    is_release: bool
    size: int
    seconds: float = 0
    cpu_seconds: float = 0

    @contextmanager
    def cluster(self, *tables: str) -> Iterator[Cluster]:
        with local_cluster(self.program, 3, [PLACEMENT, *tables]) as cluster:
            yield cluster

    @contextmanager
    def timing(self, cluster: Cluster) -> Iterator[None]:
        servers = [*cluster.nodes.values(), *cluster.proxies]
        cpu_before = sum(server.cpu_seconds() for server in servers)
        began = time.monotonic()
        yield
        self.seconds = time.monotonic() - began
        self.cpu_seconds = sum(server.cpu_seconds() for server in servers) - cpu_before


def sets(count: int, prefix: str = "key") -> list[bytes]:
    return list(batches(encode(f"SET {prefix}:{number} {VALUE}") for number in range(count)))


def tracking(trial: Trial) -> None:
    """A client reads `size` keys into its cache, a writer changes them, and the invalidations arrive."""
    with trial.cluster() as cluster, ExitStack() as clients:
        reader, listener, writer = (clients.enter_context(cluster.proxies[0].connect()) for _ in range(3))
        reader.call("CLIENT", "TRACKING", "ON", "REDIRECT", listener.call("CLIENT", "ID"))
        listener.call("SUBSCRIBE", "__redis__:invalidate")
        writes = sets(trial.size)
        reads = list(batches(encode(f"GET key:{number}") for number in range(trial.size)))
        writer.load(writes)
        with trial.timing(cluster):
            for _ in range(max(1, 500 // trial.size)):
                reader.load(reads)
                writer.load(writes)
                invalidated = 0
                while invalidated < trial.size:
                    invalidated += len(listener.receive(1)[0][2] or range(trial.size))


def transaction_with_message(trial: Trial) -> None:
    """One client sends transactions of a write and a message of `size` bytes, and a subscriber receives each message."""
    with trial.cluster() as cluster, cluster.proxies[0].connect() as writer, cluster.proxies[0].connect() as subscriber:
        subscriber.call("SUBSCRIBE", "events")
        message = "m" * trial.size
        with trial.timing(cluster):
            for number in range(500):
                writer.pipeline(["MULTI", f"INCR key:{number}", ["PUBLISH", "events", message], "EXEC"])
                subscriber.receive(1)


def client_list(trial: Trial) -> None:
    with trial.cluster() as cluster, ExitStack() as clients:
        for _ in range(trial.size):
            client = clients.enter_context(cluster.proxies[0].connect())
            client.load([])
        with trial.timing(cluster):
            for _ in range(max(20, 20_000 // trial.size)):
                assert client.call("CLIENT", "LIST").count(b"\n") >= trial.size


def keys(trial: Trial) -> None:
    """Lists the ninth of the keys that start with a 7."""
    with trial.cluster() as cluster, cluster.proxies[0].connect() as client:
        client.load(sets(trial.size))
        with trial.timing(cluster):
            for _ in range(max(10, 100_000 // trial.size)):
                assert client.call("KEYS", "key:7*")


def eviction(trial: Trial) -> None:
    """Writes 300,000 keys into a full cache of 24 MiB, beside `size` keys in a database that `evict` protects."""
    rule = {} if trial.is_release else {"evict": [0]}
    memory = table("memory", limit="24mb", policy="allkeys-lru", **rule)
    with trial.cluster(memory) as cluster, cluster.proxies[0].connect() as client:
        client.load([encode("SELECT 1"), *sets(trial.size), encode("SELECT 0")])
        client.load(sets(150_000, "old"))
        writes = sets(300_000)
        with trial.timing(cluster):
            client.load(writes)
        assert int(client.info("stats")["evicted_keys"]) > 0


def import_into_database(trial: Trial) -> None:
    with trial.cluster() as cluster:
        source = Server(cluster, "redis")
        source.start("redis-server", "--port", source.port, "--save", "", "--repl-diskless-sync-delay", 0)
        source.wait_until_serving()
        with source.connect() as client:
            client.load(sets(trial.size))
        target = cluster.proxies[0].address + ("" if trial.is_release else "/4")
        with trial.timing(cluster):
            cluster.cli("import", f"redis://{source.address}", "--to", target, "--switch")


ROWS: list[tuple[str, Callable[[Trial], None], list[int]]] = [
    ("a tracking client, keys", tracking, [1, 50_000]),
    ("MULTI with a message, bytes", transaction_with_message, [20, 50_000]),
    ("CLIENT LIST, clients", client_list, [10, 9_990]),
    ("KEYS, keys", keys, [100, 500_000]),
    ("eviction, protected keys", eviction, [100, 60_000]),
    ("import into a database, keys", import_into_database, [1_000, 500_000]),
]


def main() -> None:
    programs = [(find_optimized_pontoon(), False), (find_program("PONTOON_BEFORE"), True)]
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    print("| workload | seconds | time, relative to the release | CPU time, relative to the release |\n| --- | --- | --- | --- |")
    for name, run, sizes in ROWS:
        if sys.argv[1:] and not any(word in name for word in sys.argv[1:]):
            continue
        for size in sizes:
            rounds = [[Trial(program, is_release, size) for program, is_release in programs] for _ in range(ROUNDS)]
            for pair in rounds:
                for trial in pair:
                    run(trial)
            seconds = statistics.median(now.seconds for now, _ in rounds)
            slower = statistics.median(now.seconds / before.seconds for now, before in rounds)
            dearer = statistics.median(now.cpu_seconds / before.cpu_seconds for now, before in rounds)
            print(f"| {name}: {size:,} | {seconds:.2f} | {slower:.2f} | {dearer:.2f} |", flush=True)


if __name__ == "__main__":
    main()
