"""The cost and the recall of KNN, compared with faiss's exact index."""

import time
from collections.abc import Callable, Iterator
from itertools import cycle

import corpus
import faiss
import numpy as np
import targets
from cluster import Cluster, start_cluster
from corpus import Vectors
from targets import Options, Result, compare

K = 10
VECTORS = 100_000
DIMENSIONS = 768
QUERIES = 100
CHECKED_QUERIES = 5
ROUND_CPU_SECONDS = 1


def load(cluster: Cluster, vectors: Vectors, metric: str, algorithms: list[str]) -> None:
    """Each index is named after its algorithm."""
    cluster.load([b"HSET", b"doc:%d" % i, b"v", vector.tobytes()] for i, vector in enumerate(vectors))
    attributes = f"6 TYPE FLOAT32 DIM {vectors.shape[1]} DISTANCE_METRIC {metric}"
    for algorithm in algorithms:
        cluster.create_index(algorithm, f"v VECTOR {algorithm} {attributes}")
    cluster.wait_for_indexes(len(vectors), len(algorithms))


def nearest(cluster: Cluster, index: str, query: Vectors) -> set[int]:
    arguments: list[str | bytes | int] = ["NOCONTENT", "PARAMS", 2, "q", query.tobytes(), "DIALECT", 2]
    _, *keys = cluster.call("FT.SEARCH", index, f"*=>[KNN {K} @v $q]", *arguments)
    if len(keys) != K:
        raise RuntimeError(f"KNN {K} on {index} returned {len(keys)} documents")
    return {int(key.removeprefix(b"doc:")) for key in keys}


def exact_search(vectors: Vectors) -> Callable[[Vectors], set[int]]:
    faiss.omp_set_num_threads(1)
    index = faiss.IndexFlatL2(vectors.shape[1])
    index.add(vectors)
    return lambda query: set(index.search(query[np.newaxis], K)[1][0].tolist())


def knn(options: Options) -> Iterator[Result]:
    """L2 on Gaussian vectors, one query at a time. The CPU time of node and proxy, to that of faiss on one thread."""
    generator = np.random.default_rng(0)
    vectors = generator.standard_normal((options.scaled(VECTORS), DIMENSIONS), dtype=np.float32)
    queries = generator.standard_normal((QUERIES, DIMENSIONS), dtype=np.float32)
    exact = exact_search(vectors)

    def rate(search: Callable[[Vectors], set[int]], cpu_seconds: Callable[[], float]) -> float:
        upcoming = cycle(queries)
        search(next(upcoming))
        searches = 0
        start = cpu_seconds()
        while (spent := cpu_seconds() - start) < options.seconds(ROUND_CPU_SECONDS):
            search(next(upcoming))
            searches += 1
        return searches / spent

    with start_cluster() as cluster:
        load(cluster, vectors, "L2", ["FLAT", "HNSW"])
        if any(nearest(cluster, "FLAT", query) != exact(query) for query in queries[:CHECKED_QUERIES]):
            raise RuntimeError("FLAT and faiss found different neighbours")
        flat_rates, faiss_rates, hnsw_rates = options.alternate(
            lambda: rate(lambda query: nearest(cluster, "FLAT", query), cluster.cpu_seconds),
            lambda: rate(exact, time.thread_time),
            lambda: rate(lambda query: nearest(cluster, "HNSW", query), cluster.cpu_seconds),
        )
    yield compare(targets.FLAT_RATE, flat_rates, faiss_rates, "per CPU second")
    yield compare(targets.HNSW_RATE, hnsw_rates, faiss_rates, "per CPU second")


def recall(options: Options) -> Iterator[Result]:
    """COSINE on 20,000 embeddings in one shard. Only the queries scale, because a small search is exact."""
    vectors, queries = corpus.embeddings()
    queries = queries[: options.scaled(len(queries))]
    # On unit vectors, L2 and COSINE give the same order.
    exact = exact_search(vectors)
    with start_cluster(shards=1) as cluster:
        load(cluster, vectors, "COSINE", ["HNSW"])
        found = sum(len(nearest(cluster, "HNSW", query) & exact(query)) for query in queries)
    wanted = K * len(queries)
    yield Result(targets.HNSW_RECALL, found / wanted, f"{found:,} of {wanted:,} neighbours")
