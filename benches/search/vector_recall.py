"""Recall and rate of HNSW compared with hnswlib, and their plot."""

import sys
from collections import defaultdict
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from statistics import median
from typing import NamedTuple

import targets
from cluster import start_cluster
from targets import Options, Result, compare
from vector_index import Searches, VectorIndex, library_rate, linked_index, load
from vector_sets import COMPARED_SETS, K, VectorSet

sys.path.append(str(Path(__file__).resolve().parents[1] / "cluster" / "scenarios"))

DEFAULT_EF = 100
EF_RUNTIMES = [100, 200, 400]


class Point(NamedTuple):
    rate: float
    recall: float


# By the label in the legend.
Curves = defaultdict[str, list[Point]]


def compare_with_hnswlib(data: VectorSet, options: Options, curves: Curves) -> Iterator[Result]:
    library = data.hnswlib_index()
    with start_cluster(shards=1) as cluster:
        load(cluster, data)
        index = linked_index(cluster, data)
        # The default differs from EF_RUNTIME 100, which also makes Pontoon rank 100 candidates exactly.
        for ef in [None, *EF_RUNTIMES]:
            name = f"{data.name}, ef {ef}" if ef else f"{data.name}, default"
            searches = Searches(index, options, partial(VectorIndex.nearest, ef=ef))
            library.set_ef(ef or DEFAULT_EF)
            # One call runs all queries, so that hnswlib is not charged for Python.
            run_library = partial(library.knn_query, data.queries[searches.queries], K)

            own_recall = searches.recall()
            library_recall = data.recall(run_library()[0])
            recalls = f"{own_recall:.4f} and {library_recall:.4f}"
            yield Result(targets.RECALL_DIFFERENCE.of(name), own_recall - library_recall, recalls)

            library_round = partial(library_rate, run_library, len(searches.queries))
            rates, library_rates = options.alternate(searches.measure_rate, library_round)
            result = compare(targets.HNSWLIB_RATE.of(name), rates, library_rates, "per CPU second")
            node_rate = median(searches.node_rates)
            yield result._replace(measured=f"{result.measured}; node alone {node_rate / median(library_rates):.2f}")

            if ef:
                curves["Pontoon, node and proxy"].append(Point(median(rates), own_recall))
                curves["Pontoon, node alone"].append(Point(node_rate, own_recall))
                curves["hnswlib, in process"].append(Point(median(library_rates), library_recall))
            else:
                curves["Pontoon's default, with proxy"].append(Point(median(rates), own_recall))


def plot(panels: dict[str, Curves], path: Path) -> None:
    # Only a run with --plot needs matplotlib.
    from matplotlib import pyplot
    from plots import SVG_METADATA, SVG_STYLE

    pyplot.rcParams.update(SVG_STYLE)
    figure, row = pyplot.subplots(ncols=len(panels), figsize=(7.5, 3.4), layout="constrained")
    for axes, (title, curves) in zip(row, panels.items(), strict=True):
        for (label, points), style in zip(curves.items(), ["C2D", "C0o-", "C0.:", "C1s-"], strict=True):
            axes.plot([point.rate / 1000 for point in points], [point.recall for point in points], style, label=label)
        lowest = min(point.recall for points in curves.values() for point in points)
        span = max(1 - lowest, 0.01)
        fastest = max(point.rate for points in curves.values() for point in points) / 1000
        axes.set(title=title, xlim=(0, 1.1 * fastest), ylim=(1 - 1.1 * span, 1 + 0.05 * span))
        axes.grid(alpha=0.3)
    row[0].set_ylabel(f"recall of the {K} nearest")
    efs = ", ".join(map(str, reversed(EF_RUNTIMES)))
    figure.supxlabel(f"thousands of searches per CPU second, at ef {efs}", fontsize="medium")
    figure.legend(handles=row[0].get_lines(), loc="outside upper center", ncols=2, frameon=False)
    figure.savefig(path, metadata=SVG_METADATA)


def recall(options: Options) -> Iterator[Result]:
    """One shard and hnswlib at equal ef, on the unprojected embeddings and on two sets of 20,000 uneven vectors."""
    panels: dict[str, Curves] = {}
    for make_set in COMPARED_SETS:
        full = make_set()
        data = full.first(options.scaled(len(full.vectors)))
        count, dimensions = data.vectors.shape
        curves: Curves = defaultdict(list)
        yield from compare_with_hnswlib(data, options, curves)
        panels[f"{data.name}\n{count:,} x {dimensions}"] = curves
    if options.plot:
        plot(panels, options.plot)
