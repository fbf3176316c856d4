"""Sets of vectors, their true neighbours, and hnswlib's indexes of them. Run this file to fill the cache in advance."""

import re
import zlib
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from functools import cache, cached_property

import corpus
import faiss
import hnswlib
import numpy as np
from corpus import Vectors

K = 10
# Pontoon's effective defaults.
M = 16
EF_CONSTRUCTION = 100
UNEVEN_VECTORS = 20_000
WORD_BUCKETS = 512
# faiss loses precision in a batch of queries, so this many of its results are ranked again.
CANDIDATES = 4 * K
TIE_TOLERANCE = 1e-5

faiss.omp_set_num_threads(1)


@dataclass(frozen=True, eq=False)
class VectorSet:
    """Unless the metric is L2, all vectors have length 1. So L2 gives the right order for every metric."""

    name: str
    metric: str
    vectors: Vectors
    queries: Vectors

    def first(self, count: int) -> VectorSet:
        return VectorSet(self.name, self.metric, self.vectors[:count], self.queries)

    def _distances(self, query: int, ids: Sequence[int]) -> Vectors:
        squares = np.square(self.vectors[ids] - self.queries[query]).sum(axis=1)
        return squares if self.metric == "L2" else squares / 2

    @cached_property
    def _nearest_distances(self) -> Vectors:
        _, candidates = faiss.knn(self.queries, self.vectors, min(CANDIDATES, len(self.vectors)))
        return np.sort([self._distances(query, ids) for query, ids in enumerate(candidates)])

    def radius(self, query: int) -> float:
        """Of a range with K hits."""
        return float(self._nearest_distances[query, K - 1 : K + 1].mean())

    def recall(self, results: Iterable[Sequence[int]]) -> float:
        """Takes the results in the order of the queries. A vector that ties with the Kth neighbour counts as found."""
        limits = self._nearest_distances[:, K - 1] * (1 + TIE_TOLERANCE)
        found = [np.sum(self._distances(query, list(set(ids))) <= limits[query]) for query, ids in enumerate(results)]
        return float(np.minimum(found, K).mean() / K)

    def hnswlib_index(self) -> hnswlib.Index:
        count, dimensions = self.vectors.shape
        checksum = zlib.crc32(self.vectors.data)
        cached = corpus.CACHE / f"hnswlib-{count}x{dimensions}-{self.metric}-{M}-{EF_CONSTRUCTION}-{checksum:08x}.bin"
        index = hnswlib.Index(self.metric.lower(), dimensions)
        index.set_num_threads(1)
        if cached.exists():
            index.load_index(str(cached))
        else:
            index.init_index(count, M=M, ef_construction=EF_CONSTRUCTION)
            index.add_items(self.vectors)
            cached.parent.mkdir(parents=True, exist_ok=True)
            partial = cached.with_suffix(".partial")
            index.save_index(str(partial))
            partial.replace(cached)
        return index


def normalize(vectors: Vectors) -> Vectors:
    return vectors / np.linalg.norm(vectors, axis=1, keepdims=True)


def sentences() -> VectorSet:
    return VectorSet("sentences", "COSINE", *corpus.embeddings())


@cache
def projected_sentences(count: int, dimensions: int) -> VectorSet:
    vectors, queries = corpus.embeddings()
    matrix = np.random.default_rng(0).standard_normal((vectors.shape[1], dimensions), dtype=np.float32)
    return VectorSet("sentences", "COSINE", normalize(vectors[:count] @ matrix), normalize(queries @ matrix))


def word_counts() -> VectorSet:
    """Hashed words of glosses. The vectors are sparse, and the few buckets with stop words vary most."""
    counts = np.zeros((UNEVEN_VECTORS + corpus.QUERIES, WORD_BUCKETS), dtype=np.float32)
    for row, gloss in zip(counts, corpus.glosses(), strict=False):
        for word in re.findall(r"\w+", gloss.lower()):
            row[zlib.crc32(word.encode()) % WORD_BUCKETS] += 1
    vectors = normalize(counts)
    return VectorSet("word counts", "COSINE", vectors[:UNEVEN_VECTORS], vectors[UNEVEN_VECTORS:])


def histograms() -> VectorSet:
    """256 grey levels: a background whose count varies widely, and three bands that each have one of 40 patterns."""
    count = UNEVEN_VECTORS + corpus.QUERIES
    generator = np.random.default_rng(0)
    background = generator.normal(loc=400, scale=120, size=(count, 1))
    bands = [generator.choice(generator.integers(5, size=(40, 85)), count) for _ in range(3)]
    vectors = np.hstack([background, *bands]).astype(np.float32)
    return VectorSet("histograms", "L2", vectors[:UNEVEN_VECTORS], vectors[UNEVEN_VECTORS:])


COMPARED_SETS = [sentences, word_counts, histograms]

if __name__ == "__main__":
    for make_set in COMPARED_SETS:
        make_set().hnswlib_index()
