"""The latency of GET while a graph is linked, and the recall of a graph whose vectors were replaced."""

import math
import select
import time
from collections import deque
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import replace
from functools import partial

import numpy as np
import targets
from cluster import TIMEOUT_SECONDS, SearchCluster, start_cluster
from documents import CONNECTIONS, READ_SECONDS, rate_of
from harness import Client, encode
from targets import Options, Result
from vector_index import Searches, VectorIndex, load
from vector_sets import VectorSet, normalize
from vectors import standard_set

KEY = "string"
VALUE = b"x" * 100
REPLY_BYTES = len(b"$%d\r\n%b\r\n" % (len(VALUE), VALUE))
RECEIVE_BYTES = 1 << 16
LOAD_FRACTION = 1 / 3
WINDOW_SECONDS = 1
REPLACEMENTS = 2
# The length of the noise in a replacement. Without noise, the graph could reuse the node of an equal vector.
NOISE = 0.05


class Reader:
    """A connection that sends pipelines of GETs without waiting for earlier replies."""

    def __init__(self, client: Client, depth: int) -> None:
        # The client's reads wait for whole replies, which would delay the next request.
        self._connection = client.socket
        self._pipeline = encode(["GET", KEY]) * depth
        self._reply_bytes = depth * REPLY_BYTES
        self._received_bytes = 0
        self._send_times: deque[float] = deque()

    def fileno(self) -> int:
        return self._connection.fileno()

    def send(self) -> None:
        self._send_times.append(time.monotonic())
        self._connection.sendall(self._pipeline)

    def receive(self) -> list[float]:
        """Returns the latency in ms of each pipeline that is now complete."""
        data = self._connection.recv(RECEIVE_BYTES)
        if not data:
            raise RuntimeError("the proxy closed the connection")
        if b"-" in data:
            raise RuntimeError(f"GET returned {data[data.index(b'-') :][:100]!r}")
        complete, self._received_bytes = divmod(self._received_bytes + len(data), self._reply_bytes)
        return [1000 * (time.monotonic() - self._send_times.popleft()) for _ in range(complete)]


def paced_latencies(cluster: SearchCluster, rate: float, options: Options) -> list[float]:
    """One window of open-loop load, so a stall counts for every request that it delays."""
    interval = options.pipeline / rate
    count = math.ceil(options.seconds(WINDOW_SECONDS) / interval)
    latencies: list[float] = []
    with ExitStack() as stack:
        readers = [Reader(stack.enter_context(cluster.proxy.connect()), options.pipeline) for _ in range(CONNECTIONS)]
        # The first reply includes the time to accept the connection.
        for reader in readers:
            reader.send()
            while not reader.receive():
                pass
        sent = 0
        start = time.monotonic()
        while len(latencies) < count:
            if sent < count and time.monotonic() >= start + sent * interval:
                readers[sent % CONNECTIONS].send()
                sent += 1
            timeout = max(0, start + sent * interval - time.monotonic()) if sent < count else TIMEOUT_SECONDS
            ready, _, _ = select.select(readers, [], [], timeout)
            if sent == count and not ready:
                raise RuntimeError("GET timed out")
            for reader in ready:
                latencies += reader.receive()
    return latencies


def link_under_load(cluster: SearchCluster, data: VectorSet, options: Options) -> tuple[VectorIndex, Result]:
    """Linking cannot alternate with its baseline, so half of the baseline comes before it, and half after."""
    cluster.call("SET", KEY, VALUE)
    measure_capacity = rate_of(cluster, f"GET {KEY}", keys=1, options=options, seconds=options.seconds(READ_SECONDS))
    rate = LOAD_FRACTION * measure_capacity()
    window = partial(paced_latencies, cluster, rate, options)
    idle = [window() for _ in range(options.rounds)]

    index = VectorIndex(cluster, data)
    unlinked = [cluster.unlinked_vectors()]
    busy = []
    start = time.monotonic()
    for _ in range(2 * options.rounds):
        latencies = window()
        unlinked.append(cluster.unlinked_vectors())
        if not unlinked[-1]:
            break
        busy.append(latencies)
    seconds = time.monotonic() - start
    cluster.wait_for_links()
    if not busy:
        return index, Result(targets.LINKING_LATENCY, math.nan, "not measured: linking ended in the first window")
    idle += [window() for _ in range(options.rounds)]

    busy_p99s, idle_p99s = ([np.percentile(latencies, 99) for latencies in windows] for windows in [busy, idle])
    busy_p99, idle_p99 = (float(np.percentile(np.concatenate(windows), 99)) for windows in [busy, idle])
    spreads = " and ".join(f"{min(p99s):.2f} to {max(p99s):.2f}" for p99s in [busy_p99s, idle_p99s])
    measured = (
        f"{busy_p99:.2f} and {idle_p99:.2f} ms at {rate:,.0f} per second; windows {spreads}; "
        f"{unlinked[0] - unlinked[-1]:,.0f} linked in {seconds:.1f} s"
    )
    return index, Result(targets.LINKING_LATENCY, busy_p99 / idle_p99, measured)


def shuffled(data: VectorSet, seed: int) -> VectorSet:
    """Each document gets nearly the vector of another, so the distribution stays the same."""
    generator = np.random.default_rng(seed)
    vectors = generator.standard_normal(data.vectors.shape, dtype=np.float32)
    vectors *= NOISE / math.sqrt(vectors.shape[1])
    vectors += generator.permutation(data.vectors)
    return replace(data, vectors=normalize(vectors))


def linking(options: Options) -> Iterator[Result]:
    """One shard. GET at a third of capacity while a new graph is linked. Then each vector is replaced twice."""
    data = standard_set(options)
    with start_cluster(shards=1) as cluster:
        load(cluster, data)
        index, latency = link_under_load(cluster, data, options)
        yield latency
        for seed in range(1, REPLACEMENTS + 1):
            index.data = shuffled(data, seed)
            load(cluster, index.data)
            cluster.wait_for_indexes(len(data.vectors))
            cluster.wait_for_links()
        searches = Searches(index, options)
        yield searches.recall_result(targets.REPLACED_RECALL)
        options.alternate(searches.measure_rate)
        yield searches.rate_result(targets.REPLACED_RATE)
