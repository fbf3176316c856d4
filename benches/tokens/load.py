"""Stores tokens in transactions that each address one part of the queue."""

import time
from collections import Counter, defaultdict
from collections.abc import Callable
from queue import Empty, SimpleQueue
from typing import NamedTuple

from clients import start_clients
from service import HOUR_MS, PARTS, Service, name_of, now_ms, part_of

CLIENTS = 4
# A batch becomes one transaction for each part.
BATCH = 500 * PARTS


class Load(NamedTuple):
    seconds: float
    errors: Counter[str]


def put_tokens(port: int, count: int, deadline_ms_of: Callable[[int], int]) -> Load:
    """Stores or replaces the tokens with the numbers below `count`."""
    batches: SimpleQueue[range] = SimpleQueue()
    for start in range(0, count, BATCH):
        batches.put(range(start, min(start + BATCH, count)))

    def put_batch(service: Service) -> bool:
        try:
            numbers = batches.get_nowait()
        except Empty:
            return False
        deadlines_by_part: defaultdict[int, dict[bytes, int]] = defaultdict(dict)
        for number in numbers:
            name = name_of(number)
            deadlines_by_part[part_of(name)][name] = deadline_ms_of(number)
        for deadlines_ms in deadlines_by_part.values():
            service.put(deadlines_ms)
        return True

    began = time.monotonic()
    with start_clients(port, CLIENTS, put_batch) as clients:
        clients.wait_until(clients.have_finished)
    return Load(time.monotonic() - began, clients.errors())


def load(port: int, count: int) -> Load:
    """Spreads the deadlines evenly over an hour, which begins long after the benchmark ends."""
    first_ms = int(now_ms()) + HOUR_MS
    return put_tokens(port, count, lambda number: first_ms + number * HOUR_MS // count)
