"""The targets, the options of a run, and the table of results."""

from collections.abc import Callable, Sequence
from pathlib import Path
from statistics import median
from typing import NamedTuple

HEADER = f"{'':46}{'ratio':>10}{'goal':>7}{'floor':>7}  {'meets':9}measured"


class Target(NamedTuple):
    """The floor is the worst acceptable ratio, so lower is better unless the goal is above it. Either may be absent."""

    name: str
    goal: float | None = None
    floor: float | None = None

    def of(self, subject: str) -> Target:
        return self._replace(name=f"{subject}: {self.name}")

    def best_met(self, ratio: float) -> str:
        if self.goal is None:
            return "-"
        if self.floor is None:
            return "goal" if ratio >= self.goal else "below"
        sign = 1 if self.goal > self.floor else -1
        if sign * ratio >= sign * self.goal:
            return "goal"
        return "floor" if sign * ratio >= sign * self.floor else "NEITHER"


TAG_RATE = Target("unique tag: rate, to MGET", goal=0.6, floor=0.3)
TAG_SCALING = Target("unique tag: rate, to 1% of the documents", goal=0.9, floor=0.6)
WRITE_RATE = Target("HSET: sustained rate, to no index", goal=0.6, floor=0.35)
TAG_MEMORY = Target("tag index: memory, to its hashes", goal=0.5, floor=1)
REBUILD_TIME = Target("tag index: rebuild, to snapshot load", goal=3, floor=8)
TEXT_MEMORY = Target("text index: memory, to its text", goal=4, floor=8)
NEW_TEXT_RATE = Target("HSET of new texts: rate, to no index")
SMALL_EDIT_RATE = Target("HSET of a small edit: rate, to no index")

FLAT_RATE = Target("FLAT: KNN per CPU second, to faiss", goal=0.45, floor=0.4)
SHARDED_RATE = Target("HNSW, four shards: KNN per CPU second", goal=300, floor=150)
SHARDED_RECALL = Target("HNSW, four shards: recall", goal=0.99, floor=0.97)
HNSW_RATE = Target("HNSW: KNN per CPU second", goal=800, floor=400)
HNSW_RECALL = Target("HNSW: recall", goal=0.99, floor=0.97)
KNN_GROWTH = Target("HNSW: time, to 10% of the vectors", goal=2, floor=3.5)
RANGE_GROWTH = KNN_GROWTH._replace(name="HNSW, range with 10 hits: time, to 10%")
IP_GROWTH = KNN_GROWTH._replace(name="HNSW, IP: time, to 10%")
FEW_DIMENSIONS_GROWTH = KNN_GROWTH._replace(name="HNSW, 128 dimensions: time, to 10%")
LINK_TIME = Target("HNSW: CPU seconds to build and link", goal=60, floor=120)
LINKING_LATENCY = Target("GET while linking: p99, to no linking", goal=2, floor=2)
REPLACED_RECALL = Target("HNSW, replaced twice: recall", goal=0.99, floor=0.97)
REPLACED_RATE = Target("HNSW, replaced twice: KNN per CPU second")
RECALL_DIFFERENCE = Target("recall, less hnswlib's", goal=0, floor=-0.03)
HNSWLIB_RATE = Target("rate, to hnswlib", goal=1)

# For 200,000 documents: the wanted CPU ms, divided by tantivy's on the machine for which they were estimated.
WORD_TIME = Target("common word, to tantivy", goal=8, floor=11)
AND_TIME = Target("two words, to tantivy", goal=8, floor=12)
OR_TIME = Target("any of 8 words, to tantivy", goal=9, floor=13)
PHRASE_TIME = Target("phrase, to tantivy", goal=12, floor=14)
PREFIX_TIME = Target("prefix, to tantivy", goal=5 / 0.6, floor=15 / 0.6)
FUZZY_TIME = Target("fuzzy word, to tantivy", goal=10 / 0.5, floor=40 / 0.5)
SORT_TIME = Target("* with SORTBY, to tantivy", goal=1 / 3.8, floor=40 / 3.8)
GROUP_TIME = Target("GROUPBY a tag, to tantivy", goal=60 / 1.0, floor=150 / 1.0)
TFIDF_TIME = Target("common word with TFIDF, in CPU ms")
LOAD_TIME = Target("LOAD * with LIMIT, in CPU ms", goal=60, floor=130)


class Result(NamedTuple):
    target: Target
    ratio: float
    measured: str

    def __str__(self) -> str:
        name, goal, floor = self.target
        limits = "".join(f"{'-':>7}" if limit is None else f"{limit:7.3g}" for limit in [goal, floor])
        return f"{name:46}{self.ratio:10.3f}{limits}  {self.target.best_met(self.ratio):9}{self.measured}"


class Options(NamedTuple):
    scale: float
    rounds: int
    pipeline: int
    plot: Path | None = None

    def scaled(self, count: int) -> int:
        return max(20, round(count * self.scale))

    def seconds(self, at_full_size: float) -> float:
        return max(0.2, at_full_size * self.scale)

    def alternate(self, *measurements: Callable[[], float]) -> list[tuple[float, ...]]:
        """Takes the measurements in turn, and returns the rounds of each."""
        rounds = [[measure() for measure in measurements] for _ in range(self.rounds)]
        return list(zip(*rounds, strict=True))


def compare(target: Target, rounds: Sequence[float], baseline: Sequence[float], unit: str) -> Result:
    ratios = [value / base for value, base in zip(rounds, baseline, strict=True)]
    digits = 0 if median(baseline) >= 100 else 2
    medians = f"{median(rounds):,.{digits}f} and {median(baseline):,.{digits}f} {unit}"
    return Result(target, median(ratios), f"{medians}; ratios {min(ratios):.2f} to {max(ratios):.2f}")
