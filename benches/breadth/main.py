#!/usr/bin/env python3
"""CPU time per operation and resident memory per element, compared with Redis 8.

Pontoon is one node with one thread and one replica of each shard, behind a proxy with one worker. Redis syncs its AOF
at every write, and never rewrites it. Both get the same requests from 16 connections, in alternating rounds.

Times are medians, in microseconds of user and system time, and vary by a quarter on a busy machine. The last columns,
`node` and `both`, are the ratios of the node, and of node and proxy together, to Redis. `!` marks a row whose last
ratio exceeds 2. All rows together take about three minutes of CPU time.

Needs Linux and openssl. Exits with 1 if a row failed.

environment:
  PONTOON       the program to measure (target/release/pontoon)
  REDIS_SERVER  the Redis to compare with (redis-server)
  ROUNDS        measured rounds of each CPU row (3)
  NODE_PATH     where Node.js finds bullmq and ioredis; the BullMQ rows are skipped without bullmq
"""

import argparse
import random
import re
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator, Sequence

from cpu_rows import CPU_GROUPS
from measure import ROUNDS, MemoryRow, Row
from memory_rows import MEMORY_ROWS
from report import HEADER, Failed, Outcome, Skipped, print_row, print_summary
from servers import PONTOON, REDIS_SERVER, Pair, Setup, start_pair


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


def version(program: str, variable: str) -> str:
    if not shutil.which(program):
        sys.exit(f"cannot run {program}: set {variable} to the program's path")
    return subprocess.check_output([program, "--version"], text=True).strip()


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
    # Exiting through an exception stops the servers and removes their files.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    print(version(PONTOON, "PONTOON"))
    print(version(REDIS_SERVER, "REDIS_SERVER"))
    print(HEADER)
    outcomes: dict[str, Outcome] = {}
    for setup, rows in groups:
        with start_pair(setup) as pair:
            for row in rows:
                outcomes[row.name] = run(row, pair)
                print_row(row.name, outcomes[row.name])
    print_summary(outcomes)
    if any(isinstance(outcome, Failed) for outcome in outcomes.values()):
        sys.exit(1)


if __name__ == "__main__":
    main()
