#!/usr/bin/env python3
"""Sends each CPU row to the program in $PONTOON, on one replica and on three, for profile-guided optimization."""

import random
import signal
import sys
from contextlib import ExitStack, suppress
from dataclasses import replace

from cpu_rows import CPU_GROUPS
from report import Skipped
from servers import start_pontoon

ROW_CPU_SECONDS = 0.3
# Most requests are plain reads and writes, so their paths should count as the hottest.
COMMON_ROWS = {"GET", "SET", "GET, no pipeline", "SET, no pipeline"}
COMMON_WEIGHT = 8


def main() -> None:
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    random.seed(1)
    for replicas in (1, 3):
        for setup, rows in CPU_GROUPS:
            with ExitStack() as stack:
                server = start_pontoon(stack, replace(setup, replicas=replicas))
                for row in rows:
                    with suppress(Skipped):
                        row.exercise(server, ROW_CPU_SECONDS * (COMMON_WEIGHT if row.name in COMMON_ROWS else 1))


if __name__ == "__main__":
    main()
