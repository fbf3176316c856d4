"""Accounts for every token that came due, by comparing the workers' records with the data that the cluster holds."""

import math
from collections import defaultdict
from itertools import pairwise
from typing import NamedTuple

from service import part_of


class Attempt(NamedTuple):
    """One RELEASE. Its data is random, and so identifies it."""

    name: bytes
    data: bytes
    is_acknowledged: bool
    answered_ms: float


class Audit(NamedTuple):
    on_time: int
    after_deadline: int
    never_renewed: int
    # Acknowledged renewals whose data is not stored.
    lost: int
    # Attempts for tokens that were not due.
    premature: int
    # Attempts beyond a token's first.
    repeated: int
    # Both are sorted, and cover the tokens that were renewed.
    lateness_ms: list[float]
    lateness_before_kill_ms: list[float]
    queue_pause_ms: float
    part_pause_ms: float

    @property
    def expired(self) -> int:
        return self.after_deadline + self.never_renewed


def percentile(ordered: list[float], percent: int) -> float:
    """Uses the nearest rank."""
    return ordered[math.ceil(len(ordered) * percent / 100) - 1] if ordered else math.nan


def longest_gap(times: list[float]) -> float:
    return max((later - earlier for earlier, later in pairwise(sorted(times))), default=math.nan)


def audit(
    due_ms: dict[bytes, int], lead_ms: int, attempts: list[Attempt], stored: dict[bytes, bytes], killed_ms: float
) -> Audit:
    # This includes a RELEASE that took effect but timed out. It counts from the reply to its retry.
    renewed_ms = {each.name: each.answered_ms for each in attempts if stored.get(each.name) == each.data}
    lateness_ms = {name: time_ms - due_ms[name] for name, time_ms in renewed_ms.items()}
    after_deadline = sum(late_ms > lead_ms for late_ms in lateness_ms.values())
    scheduled = [each for each in attempts if each.name in due_ms]
    times_by_part: defaultdict[int, list[float]] = defaultdict(list)
    for name, time_ms in renewed_ms.items():
        times_by_part[part_of(name)].append(time_ms)
    return Audit(
        on_time=len(renewed_ms) - after_deadline,
        after_deadline=after_deadline,
        never_renewed=len(due_ms) - len(renewed_ms),
        lost=sum(each.is_acknowledged and stored[each.name] != each.data for each in scheduled),
        premature=sum(each.answered_ms < due_ms.get(each.name, math.inf) for each in attempts),
        repeated=len(scheduled) - len({each.name for each in scheduled}),
        lateness_ms=sorted(lateness_ms.values()),
        lateness_before_kill_ms=sorted(lateness_ms[name] for name in renewed_ms if renewed_ms[name] < killed_ms),
        queue_pause_ms=longest_gap(list(renewed_ms.values())),
        part_pause_ms=max(map(longest_gap, times_by_part.values()), default=math.nan),
    )
