"""The outcome of each row, and the table and summary that show them."""

from collections.abc import Mapping
from statistics import median
from typing import NamedTuple

HIGH_RATIO = 2
WORST_ROWS = 5
HEADER = f"{'microseconds; for memory, bytes':36}{'node':>9} {'proxy':>9} {'Redis':>9} {'node':>6} {'both':>6}"


class CpuResult(NamedTuple):
    """Microseconds per operation, and their ratios to Redis."""

    node: float
    proxy: float
    redis: float
    node_ratio: float
    both_ratio: float

    def __str__(self) -> str:
        times = f"{self.node:9.1f} {self.proxy:9.1f} {self.redis:9.1f}"
        return f"{times} {self.node_ratio:6.2f} {self.both_ratio:6.2f}{mark(self.both_ratio)}"


class MemoryResult(NamedTuple):
    """Bytes per element, and their ratio."""

    node: float
    redis: float
    node_ratio: float

    def __str__(self) -> str:
        return f"{self.node:9.1f} {'':9} {self.redis:9.1f} {self.node_ratio:6.2f}{mark(self.node_ratio)}"


class Skipped(Exception):
    """The row needs an optional program that is not installed."""

    def __str__(self) -> str:
        return f"skipped: {super().__str__()}"


class Failed(NamedTuple):
    error: Exception

    def __str__(self) -> str:
        return f"failed: {self.error}"


Outcome = CpuResult | MemoryResult | Skipped | Failed


def mark(ratio: float) -> str:
    return " !" if ratio > HIGH_RATIO else ""


def print_row(name: str, outcome: Outcome) -> None:
    print(f"{name:36}{outcome}", flush=True)


def print_summary(outcomes: Mapping[str, Outcome]) -> None:
    cpu = {name: outcome for name, outcome in outcomes.items() if isinstance(outcome, CpuResult)}
    if cpu:
        node = median(result.node_ratio for result in cpu.values())
        both = median(result.both_ratio for result in cpu.values())
        print(f"\nCPU, median ratios: node {node:.2f}, both {both:.2f}")
        print_worst(cpu)
    memory = {name: outcome for name, outcome in outcomes.items() if isinstance(outcome, MemoryResult)}
    if memory:
        node = median(result.node_ratio for result in memory.values())
        print(f"\nMemory, median ratio: node {node:.2f}")
        print_worst(memory)
    missing = [name for name in outcomes if name not in cpu and name not in memory]
    if missing:
        print(f"\nSkipped or failed, and not counted: {'; '.join(missing)}")


def print_worst(results: Mapping[str, CpuResult | MemoryResult]) -> None:
    high = sum(result.node_ratio > HIGH_RATIO for result in results.values())
    print(f"Rows with a node ratio above {HIGH_RATIO}: {high} of {len(results)}. The worst by node ratio:")
    ranked = sorted(results, key=lambda name: results[name].node_ratio, reverse=True)
    for name in ranked[:WORST_ROWS]:
        print_row(f"  {name}", results[name])
