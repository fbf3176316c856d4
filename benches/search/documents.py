"""Rates, memory and rebuild time of indexes of tags, numbers and text."""

import os
import subprocess
import time
from collections.abc import Callable, Iterator
from itertools import cycle, islice

import targets
from cluster import POLL_SECONDS, TIMEOUT_SECONDS, SearchCluster, start_cluster
from corpus import glosses
from harness import HOST
from targets import Options, Result, compare

REDIS_BENCHMARK = os.environ.get("REDIS_BENCHMARK", "redis-benchmark")
CONNECTIONS = 16
DOCUMENTS = 1_000_000
FEW_DOCUMENTS = 10_000
HASH_BYTES = 200
SCHEMA = "id TAG group TAG price NUMERIC"
# Numbers have 12 digits, like redis-benchmark's __rand_int__.
FIELDS = b"id %012d group %012d price %012d"
# Fills a hash's names and values up to HASH_BYTES.
PADDING = b" a %b b %b c %b" % (b"x" * 50, b"y" * 50, b"z" * 49)
GROUPS = 100
READ_SECONDS = 1.5
WRITE_SECONDS = 4
# A node reads its log segments at startup, which should not count as loading the snapshot.
SHORT_LOG = f"--log-segment-bytes {4 << 20}"


def load_hashes(cluster: SearchCluster, count: int) -> None:
    command = b"HSET doc:%012d " + FIELDS + PADDING
    cluster.load((command % (i, i, i % GROUPS, i * 7919 % count)).split() for i in range(count))


def load_indexed_hashes(cluster: SearchCluster, count: int) -> None:
    load_hashes(cluster, count)
    cluster.create_index("index", SCHEMA)
    cluster.wait_for_indexes(count)
    reply = cluster.call("FT.SEARCH", "index", "@id:{000000000007}", "NOCONTENT")
    if reply != [1, b"doc:000000000007"]:
        raise RuntimeError(f"the search for a unique tag returned {reply}")


def rate_of(
    cluster: SearchCluster,
    command: str,
    keys: int,
    options: Options,
    seconds: float,
    settle: Callable[[], None] | None = None,
) -> Callable[[], float]:
    """Warms up, and returns a measurement of requests per second that takes about `seconds`, including `settle`."""
    in_flight = CONNECTIONS * options.pipeline

    def run(waves: int) -> float:
        flags = f"-p {cluster.proxy.port} -c {CONNECTIONS} -P {options.pipeline} -n {waves * in_flight} -r {keys}"
        arguments = [REDIS_BENCHMARK, "--csv", "-h", HOST, *flags.split(), *command.split()]
        start = time.monotonic()
        result = subprocess.run(arguments, capture_output=True, text=True, timeout=TIMEOUT_SECONDS, check=False)
        if result.returncode:
            raise RuntimeError(f"redis-benchmark failed at `{command}`: {result.stderr.strip()}")
        if settle:
            settle()
        return time.monotonic() - start

    waves = 1
    while (elapsed := run(waves)) < seconds / 5:
        waves *= 3
    waves = max(1, round(waves * seconds / elapsed))
    return lambda: waves * in_flight / run(waves)


def tags(options: Options) -> Iterator[Result]:
    """FT.SEARCH returns one random hash. MGET returns as many bytes, from one fixed key in each shard."""
    many = options.scaled(DOCUMENTS)
    few = options.scaled(FEW_DOCUMENTS)
    seconds = options.seconds(READ_SECONDS)
    search = "FT.SEARCH index @id:{__rand_int__}"
    with start_cluster() as large, start_cluster() as small:
        keys = large.set_key_in_each_shard("x" * (HASH_BYTES // large.shards))
        load_indexed_hashes(large, many)
        load_indexed_hashes(small, few)
        mget_rates, large_rates, small_rates = options.alternate(
            rate_of(large, f"MGET {' '.join(keys)}", many, options, seconds),
            rate_of(large, search, many, options, seconds),
            rate_of(small, search, few, options, seconds),
        )
    yield compare(targets.TAG_RATE, large_rates, mget_rates, "per second")
    yield compare(targets.TAG_SCALING, large_rates, small_rates, "per second")


def writes(options: Options) -> Iterator[Result]:
    """HSET changes both tags and the number of a random hash. A round ends when no key or slot is stale."""
    count = options.scaled(DOCUMENTS)
    seconds = options.seconds(WRITE_SECONDS)
    command = "HSET doc:__rand_int__ id __rand_int__ group __rand_int__ price __rand_int__"
    with start_cluster() as indexed, start_cluster() as plain:
        load_hashes(plain, count)
        load_indexed_hashes(indexed, count)
        indexed_rates, plain_rates = options.alternate(
            rate_of(indexed, command, count, options, seconds, settle=lambda: indexed.wait_for_indexes(count)),
            rate_of(plain, command, count, options, seconds),
        )
    yield compare(targets.WRITE_RATE, indexed_rates, plain_rates, "per second")


def index_memory(target: targets.Target, cluster: SearchCluster, schema: str, count: int, data_bytes: float) -> Result:
    """Builds an index. The growth of all allocations is a rough check of the size that the node reports."""
    before = cluster.total("memory_allocated_bytes")
    start = time.monotonic()
    cluster.create_index("index", schema)
    cluster.wait_for_indexes(count)
    seconds = time.monotonic() - start
    index_bytes = cluster.total("index_bytes")
    growth = cluster.total("memory_allocated_bytes") - before
    sizes = f"{index_bytes / count:.0f} and {data_bytes / count:.0f} bytes per document"
    measured = f"{sizes}; {growth / count:.0f} allocated; built in {seconds:.1f} s"
    return Result(target, index_bytes / data_bytes, measured)


def write_snapshots(cluster: SearchCluster) -> None:
    """Gets all documents into snapshots. No command requests one, so the node restarts with a low threshold."""
    keys = cluster.set_key_in_each_shard("x")
    cluster.stop()
    cluster.run_node(f"{SHORT_LOG} --snapshot-entries 1")
    cluster.serve()
    # A shard's next snapshot may have begun while it was still replaying its log.
    wanted = [written + 2 for written in cluster.metrics()["snapshots_written_total"]]

    def are_written() -> bool:
        for key in keys:
            cluster.call("SET", key, "x")
        written = cluster.metrics()["snapshots_written_total"]
        return all(written[shard] >= wanted[shard] for shard in range(cluster.shards))

    cluster.wait_until("each shard has a current snapshot", are_written, pause=POLL_SECONDS)


def rebuild(options: Options) -> Iterator[Result]:
    """The index's memory, to the metric data_bytes. Then the node restarts, and builds once a proxy connects."""
    count = options.scaled(DOCUMENTS)
    with start_cluster(node_flags=SHORT_LOG) as cluster:
        load_hashes(cluster, count)
        yield index_memory(targets.TAG_MEMORY, cluster, SCHEMA, count, cluster.total("data_bytes"))
        write_snapshots(cluster)

        def load_seconds() -> float:
            cluster.stop()
            start = time.monotonic()
            cluster.run_node(SHORT_LOG)
            cluster.wait_until("the snapshots are loaded", lambda: cluster.total("keys") >= count, pause=POLL_SECONDS)
            return time.monotonic() - start

        def build_seconds() -> float:
            # Waiting until the proxy serves could miss the start of the build.
            cluster.proxy.restart()
            cluster.wait_until("the build starts", lambda: cluster.total("indexes") > 0, pause=POLL_SECONDS)
            start = time.monotonic()
            cluster.wait_for_indexes(count)
            return time.monotonic() - start

        loads, builds = options.alternate(load_seconds, build_seconds)
    yield compare(targets.REBUILD_TIME, builds, loads, "seconds")


def text(options: Options) -> Iterator[Result]:
    """A document is one WordNet gloss. At full size, each gloss occurs about nine times."""
    count = options.scaled(DOCUMENTS)
    bodies = list(islice(cycle(gloss.encode() for gloss in glosses()), count))
    with start_cluster() as cluster:
        cluster.load([b"HSET", b"doc:%d" % i, b"body", body] for i, body in enumerate(bodies))
        yield index_memory(targets.TEXT_MEMORY, cluster, "body TEXT", count, sum(map(len, bodies)))
