#!/usr/bin/env python3
"""CPU time per operation and resident memory per element, compared with Redis 8.

Pontoon is one node with one thread and one replica of each shard, behind a proxy with one worker. Redis syncs its AOF
at every write, and never rewrites it. Both get the same requests from 16 connections, in alternating rounds.

Times are medians, in microseconds of user and system time, and vary by a quarter on a busy machine. The last columns,
`node` and `both`, are the ratios of the node, and of node and proxy together, to Redis. `!` marks a row whose last
ratio exceeds 2. All rows together take about four minutes of CPU time.

Needs Linux and openssl. Exits with 1 if a row failed.

environment:
  PONTOON       the program to measure (target/release/pontoon)
  REDIS_SERVER  the Redis to compare with (redis-server)
  BASELINE      another build of Pontoon, whose node then takes the place of Redis
  ROUNDS        measured rounds of each CPU row (3)
  NODE_PATH     where Node.js finds bullmq and ioredis; the BullMQ rows are skipped without bullmq
"""

import argparse
import os
import random
import re
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2] / "tests"))

from cpu_rows import CPU_GROUPS
from harness import Cluster, find_optimized_pontoon, find_program, version
from measure import ROUNDS, MemoryRow, Row
from memory_rows import MEMORY_ROWS
from report import HEADER, Failed, Outcome, Skipped, print_row, print_summary
from servers import Pair, Setup, start_pontoon, start_redis


def parse_pattern() -> re.Pattern[str]:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("patterns", nargs="*", metavar="PATTERN", help="a regular expression over the rows' names")
    try:
        return re.compile("|".join(parser.parse_args().patterns), re.IGNORECASE)
    except re.error as error:
        parser.error(f"PATTERN is not a regular expression: {error}")


def select(pattern: re.Pattern[str]) -> Iterator[tuple[Setup, Sequence[Row | MemoryRow]]]:
    """Groups of rows that share their servers. Each memory row gets new ones, which have no freed memory to reuse."""
    for setup, rows in CPU_GROUPS:
        if selected := [row for row in rows if pattern.search(row.name)]:
            yield setup, selected
    for row in MEMORY_ROWS:
        if pattern.search(row.name):
            yield Setup(), [row]


def run(row: Row | MemoryRow, pair: Pair) -> Outcome:
    random.seed(row.name)
    try:
        return row.measure(pair)
    except Skipped as skipped:
        return skipped
    except (OSError, RuntimeError) as error:
        return Failed(error)


def main() -> None:
    groups = list(select(parse_pattern()))
    if not groups:
        sys.exit("no row matches PATTERN: see the names in cpu_rows.py and memory_rows.py")
    if ROUNDS < 1:
        sys.exit("ROUNDS must be at least 1")
    pontoon = find_optimized_pontoon()
    has_baseline = "BASELINE" in os.environ
    other = find_program("BASELINE") if has_baseline else find_program("REDIS_SERVER", "redis-server")
    print(version(pontoon))
    print(version(other))
    print(HEADER)
    outcomes: dict[str, Outcome] = {}
    for setup, rows in groups:
        with Cluster(pontoon) as cluster, Cluster(other) as others:
            compared = start_pontoon(others, setup) if has_baseline else start_redis(others, other, setup)
            pair = Pair(start_pontoon(cluster, setup), compared)
            for row in rows:
                outcomes[row.name] = run(row, pair)
                print_row(row.name, outcomes[row.name])
    print_summary(outcomes)
    if any(isinstance(outcome, Failed) for outcome in outcomes.values()):
        sys.exit(1)


if __name__ == "__main__":
    main()
