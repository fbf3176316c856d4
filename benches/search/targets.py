"""The targets, the options of a run, and the table of results."""

from collections.abc import Callable, Sequence
from statistics import median
from typing import NamedTuple

HEADER = f"{'':42}{'ratio':>8}{'goal':>7}{'floor':>7}  {'meets':9}measured"


class Target(NamedTuple):
    """The floor is the worst acceptable ratio, so lower is better where the goal is below it."""

    name: str
    goal: float
    floor: float

    def best_met(self, ratio: float) -> str:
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
FLAT_RATE = Target("FLAT: KNN per CPU second, to faiss", goal=0.9, floor=0.5)
HNSW_RATE = Target("HNSW: KNN per CPU second, to faiss", goal=10, floor=5)
HNSW_RECALL = Target("HNSW: recall", goal=0.99, floor=0.97)


class Result(NamedTuple):
    target: Target
    ratio: float
    measured: str

    def __str__(self) -> str:
        name, goal, floor = self.target
        return f"{name:42}{self.ratio:8.3f}{goal:7g}{floor:7g}  {self.target.best_met(self.ratio):9}{self.measured}"


class Options(NamedTuple):
    scale: float
    rounds: int
    pipeline: int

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
