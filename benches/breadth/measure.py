"""How a row is measured: CPU time per operation, or resident memory per element."""

import os
from collections.abc import Callable, Iterable
from contextlib import ExitStack
from dataclasses import dataclass
from statistics import median

from clients import CLIENTS, Clients, Wave
from datasets import Dataset
from lua import SOURCES
from report import CpuResult, MemoryResult
from resp import PING, array, encode
from servers import SLOW_LOG_MICROSECONDS, Pair, Server

ROUNDS = int(os.environ.get("ROUNDS", "3"))
# The number of waves adapts, so that a round takes this much of Pontoon's CPU time.
ROUND_SECONDS = 0.12


def microseconds_per_operation(clients: Clients, waves: list[Wave]) -> list[float]:
    """Sends the waves, and returns the CPU time of each of the server's processes."""
    before = clients.server.cpu_seconds()
    for wave in waves:
        clients.send(wave)
    clients.settle()
    after = clients.server.cpu_seconds()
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
                (redis,) = microseconds_per_operation(redis_clients, waves)
                spent = sum(pair.pontoon.cpu_seconds()) - before
                wave_count = max(1, round(wave_count * ROUND_SECONDS / spent))
                rounds.append(CpuResult(node, proxy, redis, node / redis, (node + proxy) / redis))
        # The first round only warms up.
        return CpuResult(*(median(column) for column in zip(*rounds[1:], strict=True)))

    def exercise(self, server: Server, cpu_seconds: float) -> None:
        """Sends the row's requests without measuring them."""
        self._fill([server])
        with ExitStack() as stack:
            clients = self.clients(stack, server, self.depth)
            end = sum(server.cpu_seconds()) + cpu_seconds
            while sum(server.cpu_seconds()) < end:
                clients.send(self._wave())
            clients.settle()

    def _fill(self, servers: Iterable[Server]) -> None:
        requests = [encode("FLUSHALL")]
        requests += [array(["SCRIPT", "LOAD", source]) for source in SOURCES]
        requests += [encode(command) for command in self.data()]
        for server in servers:
            server.load(requests)

    def _wave(self) -> Wave:
        if self.operation is None:
            return []
        return [b"".join(encode(self.operation()) for _ in range(self.depth)) + PING for _ in range(CLIENTS)]


class SlowLogRow(Row):
    """The proxy logs every request as slow, as it does behind deep pipelines or between distant zones.

    Redis logs only execution time, so it keeps its threshold.
    """

    def measure(self, pair: Pair) -> CpuResult:
        pair.pontoon.execute("CONFIG SET slowlog-log-slower-than 1")
        try:
            return super().measure(pair)
        finally:
            pair.pontoon.execute(f"CONFIG SET slowlog-log-slower-than {SLOW_LOG_MICROSECONDS}")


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
        requests = [encode(self.operation(i)) for i in range(self.count + self.count // 2)]
        node = self._bytes_per_element(pair.pontoon, requests)
        redis = self._bytes_per_element(pair.redis, requests)
        return MemoryResult(node, redis, node / redis)

    def _bytes_per_element(self, server: Server, requests: list[bytes]) -> float:
        server.load(requests[: -self.count])
        before = server.resident_bytes()
        server.load(requests[-self.count :])
        return (server.resident_bytes() - before) / self.count / self.elements
