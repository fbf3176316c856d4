"""A vector index in Pontoon, and the CPU time of its searches."""

import time
from collections.abc import Callable
from itertools import cycle
from statistics import median

from cluster import SearchCluster
from targets import Options, Result, Target
from vector_sets import K, VectorSet

ROUND_SECONDS = 0.3


def load(cluster: SearchCluster, data: VectorSet) -> None:
    cluster.load([b"HSET", b"doc:%d" % i, b"v", vector.tobytes()] for i, vector in enumerate(data.vectors))


class VectorIndex:
    """Creates an index of loaded vectors, and waits until nothing is stale. Searches take the number of a query."""

    def __init__(self, cluster: SearchCluster, data: VectorSet, algorithm: str = "HNSW") -> None:
        self.cluster = cluster
        self.data = data
        self._name = f"{algorithm}-{data.metric}"
        count, dimensions = data.vectors.shape
        attributes = f"6 TYPE FLOAT32 DIM {dimensions} DISTANCE_METRIC {data.metric}"
        cluster.create_index(self._name, f"v VECTOR {algorithm} {attributes}")
        cluster.wait_for_indexes(count, indexes=len(cluster.call("FT._LIST")))

    def _search(self, expression: str, query: int) -> list[int]:
        vector = self.data.queries[query].tobytes()
        arguments: list[str | bytes | int] = ["NOCONTENT", "PARAMS", 2, "q", vector, "DIALECT", 2]
        _, *keys = self.cluster.call("FT.SEARCH", self._name, expression, *arguments)
        return [int(key.removeprefix(b"doc:")) for key in keys]

    def nearest(self, query: int, ef: int | None = None) -> list[int]:
        option = f" EF_RUNTIME {ef}" if ef else ""
        ids = self._search(f"*=>[KNN {K} @v $q{option}]", query)
        if len(ids) != K:
            raise RuntimeError(f"KNN {K} on {self._name} returned {len(ids)} documents")
        return ids

    def in_range(self, query: int) -> list[int]:
        return self._search(f"@v:[VECTOR_RANGE {self.data.radius(query):.8f} $q]", query)


def linked_index(cluster: SearchCluster, data: VectorSet) -> VectorIndex:
    index = VectorIndex(cluster, data)
    cluster.wait_for_links()
    return index


Search = Callable[[VectorIndex, int], list[int]]


class Searches:
    """One kind of search, sent one query at a time."""

    def __init__(self, index: VectorIndex, options: Options, search: Search = VectorIndex.nearest) -> None:
        self._index = index
        self._search = search
        self.queries = range(len(index.data.queries))[: options.scaled(len(index.data.queries))]
        self._upcoming = cycle(self.queries)
        # Searches per CPU second in each round: of node and proxy together, and of the node alone.
        self.rates: list[float] = []
        self.node_rates: list[float] = []

    def recall(self) -> float:
        """Runs every query, so it also warms up."""
        return self._index.data.recall(self._search(self._index, query) for query in self.queries)

    def recall_result(self, target: Target) -> Result:
        return Result(target, self.recall(), f"of {K * len(self.queries):,} neighbours")

    def measure_rate(self) -> float:
        cluster = self._index.cluster
        start = cluster.cpu_seconds()
        node_start = cluster.node.cpu_seconds()
        count = run_round(lambda: self._search(self._index, next(self._upcoming)))
        self.node_rates.append(count / (cluster.node.cpu_seconds() - node_start))
        self.rates.append(count / (cluster.cpu_seconds() - start))
        return self.rates[-1]

    def rate_result(self, target: Target) -> Result:
        measured = f"{min(self.rates):,.0f} to {max(self.rates):,.0f}; node alone {median(self.node_rates):,.0f}"
        return Result(target, median(self.rates), measured)


def run_round(run: Callable[[], object]) -> int:
    """Returns the number of runs, which is at least 1."""
    deadline = time.monotonic() + ROUND_SECONDS
    runs = 0
    while runs == 0 or time.monotonic() < deadline:
        run()
        runs += 1
    return runs


def library_rate(run: Callable[[], object], searches_per_run: int = 1) -> float:
    """Searches per CPU second of the calling thread, in one round."""
    start = time.thread_time()
    return searches_per_run * run_round(run) / (time.thread_time() - start)
