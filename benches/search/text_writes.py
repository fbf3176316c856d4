"""The sustained rate of HSET into an index of two text fields."""

import random
import time
from collections.abc import Iterator
from statistics import median

import targets
from cluster import SearchCluster, start_cluster
from corpus import passages
from harness import batches, encode
from targets import Options, Result, compare

DOCUMENTS = 100_000
TITLE_WORDS = 4


class Writer:
    """Writes the same sequence to any cluster. A round changes each document once, so no build can coalesce writes."""

    def __init__(self, cluster: SearchCluster, count: int, *, indexed: bool) -> None:
        self._cluster = cluster
        self._indexed = indexed
        self._keys = [b"doc:%d" % i for i in range(count)]
        self._titles: dict[bytes, bytes] = {}
        self._passages = (passage.encode() for passage in passages())
        self._generator = random.Random(1)
        self._revision = 0
        # Per write, for each round.
        self.cpu_microseconds: list[float] = []
        if indexed:
            cluster.create_index("index", "title TEXT body TEXT")
        self.replace_texts()

    def replace_texts(self) -> float:
        commands = []
        for key in self._keys:
            self._titles[key] = b" ".join(next(self._passages).split()[:TITLE_WORDS])
            commands.append([b"HSET", key, b"title", self._title(key), b"body", next(self._passages)])
        return self._rate(commands)

    def edit_titles(self) -> float:
        self._revision += 1
        return self._rate([[b"HSET", key, b"title", self._title(key)] for key in self._keys])

    def _title(self, key: bytes) -> bytes:
        return b"%b v%d" % (self._titles[key], self._revision)

    def _rate(self, commands: list[list[bytes]]) -> float:
        self._generator.shuffle(commands)
        encoded = list(batches(map(encode, commands)))
        cpu_start = self._cluster.cpu_seconds()
        start = time.monotonic()
        self._cluster.send(encoded)
        if self._indexed:
            self._cluster.wait_for_indexes(len(self._keys))
        seconds = time.monotonic() - start
        self.cpu_microseconds.append(1e6 * (self._cluster.cpu_seconds() - cpu_start) / len(commands))
        return len(commands) / seconds


def edits(options: Options) -> Iterator[Result]:
    """HSET replaces title and body of 100,000 hashes, or a word of the title. A round ends when nothing is stale."""
    count = options.scaled(DOCUMENTS)
    with start_cluster() as indexed_cluster, start_cluster() as plain_cluster:
        indexed = Writer(indexed_cluster, count, indexed=True)
        plain = Writer(plain_cluster, count, indexed=False)
        for target, indexed_round, plain_round in [
            (targets.NEW_TEXT_RATE, indexed.replace_texts, plain.replace_texts),
            (targets.SMALL_EDIT_RATE, indexed.edit_titles, plain.edit_titles),
        ]:
            indexed_rates, plain_rates = options.alternate(indexed_round, plain_round)
            result = compare(target, indexed_rates, plain_rates, "per second")
            costs = [f"{median(writer.cpu_microseconds[-options.rounds :]):.1f}" for writer in [indexed, plain]]
            yield result._replace(measured=f"{result.measured}; {' and '.join(costs)} CPU µs each")
