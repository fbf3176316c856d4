#!/usr/bin/env python3
"""Sends each CPU row to the program in $PONTOON, on one replica and on three, for profile-guided optimization."""

import random
import sys
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2] / "tests"))

from cpu_rows import CPU_GROUPS
from harness import Cluster, find_optimized_pontoon
from report import Skipped
from servers import start_pontoon

ROW_CPU_SECONDS = 0.3
# Most requests are plain reads and writes, so their paths should count as the hottest.
COMMON_ROWS = {"GET", "SET", "GET, no pipeline", "SET, no pipeline"}
COMMON_WEIGHT = 8


def main() -> None:
    pontoon = find_optimized_pontoon()
    random.seed(1)
    for replicas in (1, 3):
        for setup, rows in CPU_GROUPS:
            with Cluster(pontoon) as cluster:
                store = start_pontoon(cluster, replace(setup, replicas=replicas))
                # An instrumented program writes its profile only if it exits by itself.
                for server in store.servers:
                    cluster.callback(server.stop)
                for row in rows:
                    with suppress(Skipped):
                        row.exercise(store, ROW_CPU_SECONDS * (COMMON_WEIGHT if row.name in COMMON_ROWS else 1))


if __name__ == "__main__":
    main()
