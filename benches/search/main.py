#!/usr/bin/env python3
"""Rates, memory, rebuild time and recall of search, as ratios with their goals and floors.

Pontoon is one node with one engine thread and four shards, behind a proxy with one worker. It holds a million
documents, or 100,000 sentence embeddings that a fixed random matrix projects to 768 dimensions, compared by COSINE.
CPU time is that of node and proxy. The two sides of a timed ratio alternate, and the median round counts.
The groups below state where they differ. A row without a target serves to compare two builds.

Needs Linux, redis-benchmark, and `pip install numpy faiss-cpu hnswlib tantivy`; --plot needs matplotlib.
The first run of a group with text or vectors also needs Princeton University's WordNet 3.0 (Debian's wordnet-base).
The first with vectors downloads all-MiniLM-L6-v2, and needs `pip install onnxruntime huggingface-hub 'tokenizers>=1'`.
It embeds for about 15 minutes, at any scale. Text, embeddings and hnswlib's indexes are cached in target/search-bench.

Exits with 1 if a measurement failed. A missed target is only printed.

environment:
  PONTOON          the program to measure (target/release/pontoon)
  REDIS_BENCHMARK  the load generator (redis-benchmark)
  WORDNET          the directory that has data.noun (/usr/share/wordnet)
"""

import argparse
import subprocess
import sys
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2] / "tests"))

from documents import rebuild, tags, text, writes
from harness import find_optimized_pontoon, version
from targets import HEADER, Options
from text_queries import queries
from text_writes import edits
from vector_linking import linking
from vector_recall import recall
from vectors import knn, scaling

GROUPS = {
    group.__name__: group for group in [tags, writes, rebuild, text, queries, edits, knn, scaling, recall, linking]
}


def parse_arguments() -> tuple[list[str], Options]:
    parser = argparse.ArgumentParser(
        description=__doc__,
        epilog="groups:\n" + "\n".join(f"  {name:9}{group.__doc__}" for name, group in GROUPS.items()),
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("groups", nargs="*", metavar="GROUP", default=list(GROUPS), help="the groups to run (all)")
    parser.add_argument("--scale", type=float, default=1, help="multiplies sizes and times; 0.01 is a smoke run (1)")
    parser.add_argument("--rounds", type=int, default=3, help="rounds of each timed ratio (3)")
    parser.add_argument("--pipeline", type=int, default=16, help="the depth on redis-benchmark's 16 connections (16)")
    parser.add_argument("--plot", type=Path, metavar="SVG", help="where `recall` draws recall against rate (nowhere)")
    arguments = parser.parse_args()
    if unknown := [name for name in arguments.groups if name not in GROUPS]:
        parser.error(f"unknown group {unknown[0]}: choose from {', '.join(GROUPS)}")
    if arguments.plot and "recall" not in arguments.groups:
        parser.error("--plot needs the group recall")
    options = Options(arguments.scale, arguments.rounds, arguments.pipeline, arguments.plot)
    if min(options.scale, options.rounds, options.pipeline) <= 0:
        parser.error("--scale, --rounds and --pipeline must be positive")
    return arguments.groups, options


def main() -> int:
    groups, options = parse_arguments()
    print(version(find_optimized_pontoon()))
    if options.scale != 1:
        print(f"The scale is {options.scale:g}. The targets apply only at 1.")
    print(HEADER, flush=True)
    status = 0
    for name in groups:
        try:
            for result in GROUPS[name](options):
                print(result, flush=True)
        except (ImportError, OSError, RuntimeError, subprocess.SubprocessError) as error:
            print(f"{name} failed: {error}", flush=True)
            status = 1
    return status


if __name__ == "__main__":
    sys.exit(main())
