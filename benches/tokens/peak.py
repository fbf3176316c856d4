"""The highest sustained rate of renewals."""

import time
from collections import Counter
from typing import NamedTuple

from clients import start_clients
from service import HOUR_MS, LIFETIME_MS, Service, connect, new_data

# Every token can be taken, so the workers never wait for one.
LEAD_MS = LIFETIME_MS + HOUR_MS
BLOCK_MS = 1000
WARM_UP_SECONDS = 1


class Peak(NamedTuple):
    rate: float
    slowest_second: int
    generator_cpus: float
    errors: Counter[str]


def measure_peak(port: int, workers: int, take_count: int, seconds: int) -> Peak:
    # The time and the number of acknowledged renewals of each pipeline.
    pipelines: list[tuple[float, int]] = []

    def renew(service: Service) -> bool:
        taken = service.take(take_count, BLOCK_MS)
        acknowledged = service.release(taken, new_data(len(taken.names)))
        pipelines.append((time.monotonic(), sum(acknowledged)))
        return True

    with connect(port) as service:
        service.set_lead(LEAD_MS)
    with start_clients(port, workers, renew) as clients:
        clients.run_for(WARM_UP_SECONDS)
        began = time.monotonic()
        cpu_before = time.process_time()
        clients.run_for(seconds)
        generator_cpus = (time.process_time() - cpu_before) / (time.monotonic() - began)

    per_second = [0] * seconds
    for ended, count in pipelines:
        if 0 <= ended - began < seconds:
            per_second[int(ended - began)] += count
    return Peak(sum(per_second) / seconds, min(per_second), generator_cpus, clients.errors())
