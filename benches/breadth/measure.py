"""How a row is measured: CPU time per operation, or resident memory per element."""

import os
from collections.abc import Callable, Iterable
from contextlib import ExitStack
from dataclasses import dataclass
from statistics import median

from clients import CLIENTS, Clients, Wave
from datasets import Dataset
from harness import PING, encode
from lua import SOURCES
from report import CpuResult, MemoryResult
from servers import SLOW_LOG_MICROSECONDS, Pair, Store

ROUNDS = int(os.environ.get("ROUNDS", "3"))
# The number of waves adapts, so that a round takes this much of Pontoon's CPU time.
ROUND_SECONDS = 0.12


def encode_operation(commands: str) -> bytes:
    """Commands are separated by semicolons, and their words by spaces."""
    return encode(*commands.split(";"))


def microseconds_per_operation(clients: Clients, waves: list[Wave]) -> list[float]:
    """Sends the waves, and returns the CPU time of each of the store's processes."""
    before = clients.store.cpu_seconds()
    for wave in waves:
        clients.send(wave)
    clients.settle()
    after = clients.store.cpu_seconds()
    operations = len(waves) * clients.operations_per_wave
    return [(end - start) / operations * 1e6 for start, end in zip(before, after, strict=True)]


@dataclass
class Row:
    """`operation` returns the commands of one operation. It is `None` if the clients generate their own."""

    name: str
    operation: Callable[[], str] | None = None
    data: Dataset = list
    depth: int = 16
    clients: type[Clients] = Clients

    def measure(self, pair: Pair) -> CpuResult:
        self._fill(pair)
        rounds = []
        wave_count = 1
        with ExitStack() as stack:
            pontoon_clients = self.clients(stack, pair.pontoon, self.depth)
            redis_clients = self.clients(stack, pair.redis, self.depth)
            for _ in range(ROUNDS + 1):
                waves = [self._wave() for _ in range(wave_count)]
                before = sum(pair.pontoon.cpu_seconds())
                node, proxy = microseconds_per_operation(pontoon_clients, waves)
                redis = microseconds_per_operation(redis_clients, waves)[0]
                spent = sum(pair.pontoon.cpu_seconds()) - before
                wave_count = max(1, round(wave_count * ROUND_SECONDS / spent))
                rounds.append(CpuResult(node, proxy, redis, node / redis, (node + proxy) / redis))
        # The first round only warms up.
        return CpuResult(*(median(column) for column in zip(*rounds[1:], strict=True)))

    def exercise(self, store: Store, cpu_seconds: float) -> None:
        """Sends the row's requests without measuring them."""
        self._fill([store])
        with ExitStack() as stack:
            clients = self.clients(stack, store, self.depth)
            end = sum(store.cpu_seconds()) + cpu_seconds
            while sum(store.cpu_seconds()) < end:
                clients.send(self._wave())
            clients.settle()

    def _fill(self, stores: Iterable[Store]) -> None:
        requests = [encode("FLUSHALL")]
        requests += [encode(["SCRIPT", "LOAD", source]) for source in SOURCES]
        requests += [encode_operation(command) for command in self.data()]
        for store in stores:
            store.load(requests)

    def _wave(self) -> Wave:
        if self.operation is None:
            return []
        return [b"".join(encode_operation(self.operation()) for _ in range(self.depth)) + PING for _ in range(CLIENTS)]


class SlowLogRow(Row):
    """The proxy logs every request as slow, as it does behind deep pipelines or between distant zones.

    Redis logs only execution time, so it keeps its threshold.
    """

    def measure(self, pair: Pair) -> CpuResult:
        pair.pontoon.front.call("CONFIG", "SET", "slowlog-log-slower-than", 1)
        try:
            return super().measure(pair)
        finally:
            pair.pontoon.front.call("CONFIG", "SET", "slowlog-log-slower-than", SLOW_LOG_MICROSECONDS)


@dataclass
class MemoryRow:
    """The growth of resident memory during `count` operations that add `elements` each.

    Half as many operations run first, to fill the server's buffers.
    """

    contents: str
    count: int
    elements: int
    operation: Callable[[int], str]

    @property
    def name(self) -> str:
        return f"memory: {self.contents}"

    def measure(self, pair: Pair) -> MemoryResult:
        requests = [encode_operation(self.operation(i)) for i in range(self.count + self.count // 2)]
        node = self._bytes_per_element(pair.pontoon, requests)
        redis = self._bytes_per_element(pair.redis, requests)
        return MemoryResult(node, redis, node / redis)

    def _bytes_per_element(self, store: Store, requests: list[bytes]) -> float:
        store.load(requests[: -self.count])
        before = store.servers[0].memory_bytes()
        store.load(requests[-self.count :])
        return (store.servers[0].memory_bytes() - before) / self.count / self.elements
