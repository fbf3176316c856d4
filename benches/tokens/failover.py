"""Tokens come due at a fixed rate, and a node is killed halfway through.

The deadlines set the pace, so a stall counts for every token that it delays.
"""

from collections import Counter
from collections.abc import Callable
from typing import NamedTuple

from audit import Attempt, Audit, audit
from clients import start_clients
from load import put_tokens
from service import Service, connect, name_of, new_data, now_ms

# Far below the default of five minutes, with which no token could expire during the run.
LEAD_MS = 10_000
BLOCK_MS = 1000
# The PUTs that set the deadlines may be this many times slower than the initial load, plus a fixed margin.
SETUP_SLOWDOWN_MAX = 3
SETUP_MARGIN_MS = 2000


class Pace(NamedTuple):
    rate: int
    seconds: int

    @property
    def tokens(self) -> int:
        return self.rate * self.seconds


class Failover(NamedTuple):
    victim: str
    audit: Audit
    errors: Counter[str]


def schedule(port: int, pace: Pace, load_rate: float) -> dict[bytes, int]:
    """Moves the deadlines of stored tokens into the run. Returns when each token can first be taken, in order."""
    with connect(port) as service:
        service.set_lead(LEAD_MS)
    first_ms = int(now_ms() + SETUP_SLOWDOWN_MAX * 1000 * pace.tokens / load_rate) + SETUP_MARGIN_MS
    times_ms = [first_ms + number * 1000 // pace.rate for number in range(pace.tokens)]
    due_ms = {name_of(number): time_ms for number, time_ms in enumerate(times_ms)}
    put_tokens(port, pace.tokens, lambda number: times_ms[number] + LEAD_MS)
    if now_ms() > first_ms:
        raise RuntimeError("the first token came due before all deadlines were set: rerun on an idle machine")
    return due_ms


def measure_failover(
    port: int, workers: int, take_count: int, due_ms: dict[bytes, int], kill_leader: Callable[[], str]
) -> Failover:
    attempts: list[Attempt] = []
    waiting = set(due_ms)

    def renew(service: Service) -> bool:
        taken = service.take(take_count, BLOCK_MS)
        if not taken.names:
            return True
        data = new_data(len(taken.names))
        acknowledged = service.release(taken, data)
        answered_ms = now_ms()
        for name, value, is_acknowledged in zip(taken.names, data, acknowledged, strict=True):
            attempts.append(Attempt(name, value, is_acknowledged, answered_ms))
            if is_acknowledged:
                waiting.discard(name)
        return True

    first_ms = min(due_ms.values())
    last_ms = max(due_ms.values())
    with start_clients(port, workers, renew) as clients:
        clients.wait_until(lambda: now_ms() >= (first_ms + last_ms) / 2)
        victim = kill_leader()
        killed_ms = now_ms()
        clients.wait_until(lambda: not waiting or now_ms() > last_ms + LEAD_MS)
    errors = clients.errors()
    if killed_ms > last_ms:
        raise RuntimeError("the node was killed only after the last token came due: use a longer run")

    names = list(due_ms)
    with connect(port) as service:
        stored = dict(zip(names, service.get(names), strict=True))
    return Failover(victim, audit(due_ms, LEAD_MS, attempts, stored, killed_ms), errors)
