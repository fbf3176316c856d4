"""The cost of vector searches, and its growth with the number of vectors."""

import time
from collections.abc import Iterator
from dataclasses import replace
from itertools import cycle
from statistics import median

import corpus
import faiss
import numpy as np
import targets
from cluster import start_cluster
from targets import Options, Result, Target, compare
from vector_index import Searches, VectorIndex, library_rate, linked_index, load
from vector_sets import K, VectorSet, projected_sentences

FEW_VECTORS = 10_000
DIMENSIONS = 768
FEW_DIMENSIONS = 128
CHECKED_QUERIES = 5


def standard_set(options: Options, dimensions: int = DIMENSIONS) -> VectorSet:
    return projected_sentences(options.scaled(corpus.DOCUMENTS), dimensions)


def knn(options: Options) -> Iterator[Result]:
    """KNN 10 in four shards, one query at a time. FLAT with L2, to faiss's exact index on one thread. Then HNSW."""
    data = standard_set(options)
    exact = faiss.IndexFlatL2(DIMENSIONS)
    exact.add(data.vectors)
    upcoming = cycle(data.queries[:, np.newaxis])
    with start_cluster() as cluster:
        load(cluster, data)
        index = VectorIndex(cluster, replace(data, metric="L2"), "FLAT")
        if data.recall(map(index.nearest, range(CHECKED_QUERIES))) < 1:
            raise RuntimeError("FLAT and faiss found different neighbours")
        flat = Searches(index, options)
        _, faiss_rates = options.alternate(
            flat.measure_rate, lambda: library_rate(lambda: exact.search(next(upcoming), K))
        )
        yield compare(targets.FLAT_RATE, flat.rates, faiss_rates, "per CPU second")

        hnsw = Searches(linked_index(cluster, data), options)
        yield hnsw.recall_result(targets.SHARDED_RECALL)
        options.alternate(hnsw.measure_rate)
        yield hnsw.rate_result(targets.SHARDED_RATE)


def growth(target: Target, large: Searches, small: Searches, options: Options) -> Result:
    recalls = f"recall {large.recall():.3f} and {small.recall():.3f}"
    rounds = options.alternate(large.measure_rate, small.measure_rate)
    large_times, small_times = ([1000 / rate for rate in rates] for rates in rounds)
    result = compare(target, large_times, small_times, "CPU ms")
    node_ratio = median(small.node_rates) / median(large.node_rates)
    return result._replace(measured=f"{result.measured}; node alone {node_ratio:.2f}; {recalls}")


def scaling(options: Options) -> Iterator[Result]:
    """HNSW in one shard: the cost of linking after FT.CREATE, rate, recall, and time to that for 10,000 vectors."""
    many = standard_set(options)
    few = many.first(options.scaled(FEW_VECTORS))
    with start_cluster(shards=1) as large, start_cluster(shards=1) as small:
        load(large, many)
        load(small, few)
        small_index = linked_index(small, few)
        start = time.monotonic()
        cpu_start = large.node.cpu_seconds()
        large_index = linked_index(large, many)
        size = large.total("index_bytes") / len(many.vectors)
        measured = f"{time.monotonic() - start:.1f} s elapsed; {size:,.0f} bytes of index per vector"
        yield Result(targets.LINK_TIME, large.node.cpu_seconds() - cpu_start, measured)

        searches = Searches(large_index, options)
        yield searches.recall_result(targets.HNSW_RECALL)
        yield growth(targets.KNN_GROWTH, searches, Searches(small_index, options), options)
        yield searches.rate_result(targets.HNSW_RATE)

        large_ranges = Searches(large_index, options, VectorIndex.in_range)
        small_ranges = Searches(small_index, options, VectorIndex.in_range)
        yield growth(targets.RANGE_GROWTH, large_ranges, small_ranges, options)

        large_index = linked_index(large, replace(many, metric="IP"))
        small_index = linked_index(small, replace(few, metric="IP"))
        yield growth(targets.IP_GROWTH, Searches(large_index, options), Searches(small_index, options), options)
    yield growth_with_few_dimensions(options)


def growth_with_few_dimensions(options: Options) -> Result:
    many = standard_set(options, FEW_DIMENSIONS)
    few = many.first(options.scaled(FEW_VECTORS))
    with start_cluster(shards=1) as large, start_cluster(shards=1) as small:
        load(large, many)
        load(small, few)
        large_searches = Searches(linked_index(large, many), options)
        small_searches = Searches(linked_index(small, few), options)
        return growth(targets.FEW_DIMENSIONS_GROWTH, large_searches, small_searches, options)
