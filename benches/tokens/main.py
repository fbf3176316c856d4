#!/usr/bin/env python3
"""A token service: its memory, its highest rate of renewals, and how late renewals are when a leader is killed.

Three single-threaded nodes hold three shards of three replicas, behind a proxy with one worker. Each token is a named
task with a deadline, in a partitioned queue. A worker renews tokens with one TASK.TAKE, followed by a pipeline of
TASK.RELEASE with new deadlines and data. All tokens stay stored through the three phases:

  load      stores the tokens in transactions of about 500, and reads each node's resident memory
  peak      makes all tokens available, so that the workers renew them as fast as they can
  failover  lets tokens come due at a fixed rate, and kills the node that leads the most data halfway through

Lateness is the time from when a token can first be taken until its renewal is acknowledged. A token has expired if
that happens after its deadline, or never. At the end, every token that came due is read back.

Needs Linux. Exits with 1 if a token expired, a renewal was lost, or the peak rate is below its floor.

environment:
  PONTOON  the program to measure (target/release/pontoon)
  TMPDIR   where the nodes keep their data, which should be a disk (/tmp)
"""

import argparse
import sys
from collections import Counter
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2] / "tests"))

from audit import percentile
from cluster import kill_leader, memory_bytes, start
from failover import LEAD_MS, Pace, measure_failover, schedule
from harness import Cluster, find_optimized_pontoon, version
from load import load
from peak import measure_peak
from service import DATA_BYTES, LEASE_MS, NAME_BYTES, QUEUE, SHARDS, connect

RATE_GOAL = 12_000
RATE_FLOOR = 6000


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--tokens", type=int, default=10_000_000, help="tokens to store (10000000)")
    parser.add_argument("--workers", type=int, default=8, help="workers, each with one connection (8)")
    parser.add_argument("--count", type=int, default=100, help="the COUNT of each TASK.TAKE (100)")
    parser.add_argument("--peak-seconds", type=int, default=20, help="the length of the peak phase (20)")
    parser.add_argument("--failover-seconds", type=int, default=60, help="the length of the failover phase (60)")
    parser.add_argument("--rate", type=int, default=3000, help="tokens that come due per second in that phase (3000)")
    options = parser.parse_args()
    if min(vars(options).values()) <= 0:
        parser.error("all options must be positive")
    if options.rate * options.failover_seconds > options.tokens:
        parser.error("--tokens must be at least --rate times --failover-seconds")
    return options


def print_row(label: str, result: str) -> None:
    print(f"| {label} | {result} |", flush=True)


def print_errors(errors: Counter[str]) -> None:
    if errors:
        print_row("errors, all retried", ", ".join(f"{count:,} `{code}`" for code, count in errors.items()))


def print_memory(label: str, sizes: list[int], tokens: int) -> None:
    totals = " / ".join(f"{size >> 20:,}" for size in sizes)
    per_token = " / ".join(f"{size / tokens:.0f}" for size in sizes)
    print_row(label, f"{totals} MiB, or {per_token} bytes per token")


def print_lateness(label: str, ordered_ms: list[float]) -> None:
    print_row(label, " / ".join(f"{percentile(ordered_ms, percent):,.0f}" for percent in (50, 99, 100)) + " ms")


def check_stored(cluster: Cluster, tokens: int) -> None:
    with connect(cluster.proxies[0].port) as service:
        stored = service.info()["tasks"]
    if stored != tokens:
        raise RuntimeError(f"the queue holds {stored:,} tokens instead of {tokens:,}")


def run_load(cluster: Cluster, tokens: int) -> float:
    """Returns the rate of the load."""
    result = load(cluster.proxies[0].port, tokens)
    check_stored(cluster, tokens)
    rate = tokens / result.seconds
    print_row(f"loading {tokens:,} tokens", f"{result.seconds:.1f} s, or {rate:,.0f}/s")
    print_errors(result.errors)
    print_memory("resident memory of each node", memory_bytes(cluster, "VmRSS"), tokens)
    return rate


def run_peak(cluster: Cluster, options: argparse.Namespace) -> list[str]:
    """Returns the failures."""
    peak = measure_peak(cluster.proxies[0].port, options.workers, options.count, options.peak_seconds)
    print_row(
        f"highest rate of renewals, over {options.peak_seconds} s",
        f"{peak.rate:,.0f}/s (goal {RATE_GOAL:,}, floor {RATE_FLOOR:,}); {peak.slowest_second:,} in the slowest second",
    )
    print_row("the workers' CPU use at that rate", f"{peak.generator_cpus:.0%} of one CPU")
    print_errors(peak.errors)
    print_memory("peak resident memory so far", memory_bytes(cluster, "VmHWM"), options.tokens)
    return ["the highest rate is below the floor"] if peak.rate < RATE_FLOOR else []


def run_failover(cluster: Cluster, options: argparse.Namespace, load_rate: float) -> list[str]:
    """Returns the failures."""
    pace = Pace(options.rate, options.failover_seconds)
    port = cluster.proxies[0].port
    due_ms = schedule(port, pace, load_rate)
    failover = measure_failover(port, options.workers, options.count, due_ms, lambda: kill_leader(cluster))
    audit = failover.audit
    print_row(f"{pace.rate:,} renewals/s for {pace.seconds} s", f"`kill -9` of {failover.victim}")
    print_lateness("lateness: p50 / p99 / max", audit.lateness_ms)
    print_lateness("the same, before the kill", audit.lateness_before_kill_ms)
    print_row("longest pause: whole queue / one part", f"{audit.queue_pause_ms:,.0f} / {audit.part_pause_ms:,.0f} ms")
    print_row("tokens due / renewed in time", f"{pace.tokens:,} / {audit.on_time:,}")
    print_row(
        "tokens expired", f"{audit.expired:,} ({audit.after_deadline:,} late, {audit.never_renewed:,} never renewed)"
    )
    print_row("renewals repeated / lost / premature", f"{audit.repeated:,} / {audit.lost:,} / {audit.premature:,}")
    print_errors(failover.errors)
    check_stored(cluster, options.tokens)
    counts = {
        "tokens expired": audit.expired,
        "acknowledged renewals were lost": audit.lost,
        "tokens were renewed before they were due": audit.premature,
    }
    return [f"{count:,} {problem}" for problem, count in counts.items() if count]


def main() -> int:
    options = parse_arguments()
    program = find_optimized_pontoon()
    print(version(program))
    print(f"Queue {QUEUE.decode()} on {SHARDS} shards, with names of {NAME_BYTES} bytes and data of {DATA_BYTES}.")
    print(f"{options.workers} workers, COUNT {options.count}, LEASE {LEASE_MS} ms; LEAD {LEAD_MS} ms in the failover.")
    print("\n| | result |\n| --- | --- |", flush=True)
    failures: list[str] = []
    try:
        with Cluster(program) as cluster:
            start(cluster)
            load_rate = run_load(cluster, options.tokens)
            failures += run_peak(cluster, options)
            failures += run_failover(cluster, options, load_rate)
    except (OSError, RuntimeError) as error:
        failures.append(str(error))
    for failure in failures:
        print(f"failed: {failure}", file=sys.stderr)
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
