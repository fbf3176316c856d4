"""The CPU time of text queries, sorting and aggregation, compared with tantivy.

To profile a query, put `tests/` in PYTHONPATH, and attach the profiler to `cluster.node.process.pid`:

    with loaded_cluster(make_documents(200_000)) as cluster:
        while True:
            cluster.call(*QUERIES["prefix"].command)
"""

import math
import random
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from itertools import islice
from statistics import median
from typing import Any, NamedTuple

import tantivy
import targets
from cluster import SearchCluster, start_cluster
from corpus import passages
from targets import Options, Result, Target, compare

DOCUMENTS = 200_000
FEW_DOCUMENTS = 20_000
TAGS = 20
PRICES = 1_000_000
HITS = 10
ROUND_SECONDS = 0.2
# The two tokenizers differ slightly.
TOTAL_TOLERANCE = 0.02
# Enough for all documents, so that they form one segment.
WRITER_BYTES = 1 << 30
PHRASE = '"united states"'
EIGHT_WORDS = ["small", "plant", "large", "white", "flowers", "found", "water", "north"]


class Document(NamedTuple):
    body: str
    tag: str
    price: int


class Tantivy:
    """One segment in memory, searched on the calling thread. Each query returns its number of hits or groups.

    Like Pontoon, it indexes both stems and words, and uses the words for phrases, prefixes and fuzzy matching.
    """

    def __init__(self, documents: Sequence[Document]) -> None:
        self._prefixes: dict[str, tantivy.Query] = {}
        builder = tantivy.SchemaBuilder()
        builder.add_text_field("stems", tokenizer_name="stems", index_option="freq")
        builder.add_text_field("words", tokenizer_name="words")
        builder.add_text_field("tag", tokenizer_name="raw", fast=True)
        builder.add_integer_field("price", fast=True)
        self._schema = builder.build()
        self._index = tantivy.Index(self._schema)
        self._register_tokenizer("words")
        self._register_tokenizer("stems", tantivy.Filter.stemmer("english"))
        writer = self._index.writer(WRITER_BYTES, num_threads=1)
        for body, tag, price in documents:
            writer.add_document(tantivy.Document(stems=body, words=body, tag=tag, price=price))
        writer.commit()
        writer.wait_merging_threads()
        self._index.reload()
        # The package's type stubs omit the count of a result.
        self._searcher: Any = self._index.searcher()
        if self._searcher.num_segments != 1:
            raise RuntimeError(f"tantivy wrote {self._searcher.num_segments} segments instead of one")

    def _register_tokenizer(self, name: str, *filters: tantivy.Filter) -> None:
        builder = tantivy.TextAnalyzerBuilder(tantivy.Tokenizer.simple())
        for step in [tantivy.Filter.lowercase(), tantivy.Filter.stopword("english"), *filters]:
            builder = builder.filter(step)
        self._index.register_tokenizer(name, builder.build())

    def _top(self, query: tantivy.Query, **order: object) -> int:
        return self._searcher.search(query, HITS, count=True, **order).count

    def search(self, query: str) -> int:
        return self._top(self._index.parse_query(query, ["stems"]))

    def prefix(self, prefix: str) -> int:
        # Compiling the regular expression takes as long as the search, and a prefix should not be charged for it.
        if prefix not in self._prefixes:
            self._prefixes[prefix] = tantivy.Query.regex_query(self._schema, "words", f"{prefix}.*")
        return self._top(self._prefixes[prefix])

    def fuzzy(self, word: str) -> int:
        return self._top(tantivy.Query.fuzzy_term_query(self._schema, "words", word, transposition_cost_one=False))

    def sort_by_price(self) -> int:
        return self._top(tantivy.Query.all_query(), order_by_field="price", order=tantivy.Order.Asc)

    def group_by_tag(self) -> int:
        request = {"tags": {"terms": {"field": "tag", "size": TAGS}}}
        return len(self._searcher.aggregate(tantivy.Query.all_query(), request)["tags"]["buckets"])


class Query(NamedTuple):
    target: Target
    command: list[str]
    baseline: Callable[[Tantivy], int] | None

    def run(self, cluster: SearchCluster) -> int:
        """Returns the total of a search, or the number of rows of an aggregation."""
        total, *rows = cluster.call(*self.command)
        return total if self.command[0] == "FT.SEARCH" else len(rows)


def search(query: str, *arguments: str) -> list[str]:
    return ["FT.SEARCH", "index", query, "NOCONTENT", *arguments, "LIMIT", "0", str(HITS), "DIALECT", "2"]


def aggregate(steps: str) -> list[str]:
    return ["FT.AGGREGATE", "index", "*", *steps.split()]


QUERIES = {
    "word": Query(targets.WORD_TIME, search("used"), lambda index: index.search("used")),
    "and": Query(targets.AND_TIME, search("used small"), lambda index: index.search("used AND small")),
    "or": Query(targets.OR_TIME, search("|".join(EIGHT_WORDS)), lambda index: index.search(" OR ".join(EIGHT_WORDS))),
    "phrase": Query(targets.PHRASE_TIME, search(PHRASE), lambda index: index.search(f"words:{PHRASE}")),
    "prefix": Query(targets.PREFIX_TIME, search("comp*"), lambda index: index.prefix("comp")),
    "fuzzy": Query(targets.FUZZY_TIME, search("%watter%"), lambda index: index.fuzzy("watter")),
    "sort": Query(targets.SORT_TIME, search("*", "SORTBY", "price"), Tantivy.sort_by_price),
    "group": Query(targets.GROUP_TIME, aggregate("GROUPBY 1 @tag REDUCE COUNT 0 AS count"), Tantivy.group_by_tag),
    "tfidf": Query(targets.TFIDF_TIME, search("used", "SCORER", "TFIDF"), baseline=None),
    "load": Query(targets.LOAD_TIME, aggregate(f"LOAD * LIMIT 0 {HITS}"), baseline=None),
}


def make_documents(count: int) -> list[Document]:
    generator = random.Random(1)
    return [
        Document(body, f"tag{generator.randrange(TAGS)}", generator.randrange(PRICES))
        for body in islice(passages(), count)
    ]


@contextmanager
def loaded_cluster(documents: Sequence[Document]) -> Iterator[SearchCluster]:
    with start_cluster(shards=1) as cluster:
        cluster.load(
            [b"HSET", b"doc:%d" % i, b"body", body.encode(), b"tag", tag.encode(), b"price", b"%d" % price]
            for i, (body, tag, price) in enumerate(documents)
        )
        cluster.create_index("index", "body TEXT tag TAG price NUMERIC")
        cluster.wait_for_indexes(len(documents))
        yield cluster


def cpu_milliseconds(run: Callable[[], object], cpu_seconds: Callable[[], float]) -> float:
    """The mean of one round, which runs the query at least once."""
    deadline = time.monotonic() + ROUND_SECONDS
    runs = 0
    start = cpu_seconds()
    while runs == 0 or time.monotonic() < deadline:
        run()
        runs += 1
    return 1000 * (cpu_seconds() - start) / runs


def measure(query: Query, cluster: SearchCluster, index: Tantivy, options: Options) -> Result:
    # Reading the totals also warms up both engines.
    total = query.run(cluster)
    pontoon_round = partial(cpu_milliseconds, partial(query.run, cluster), cluster.cpu_seconds)
    if query.baseline is None:
        if total < HITS:
            raise RuntimeError(f"{query.target.name}: Pontoon returned {total} rows instead of {HITS}")
        (times,) = options.alternate(pontoon_round)
        return Result(query.target, median(times), f"{min(times):.2f} to {max(times):.2f} CPU ms; {total:,} rows")
    expected = query.baseline(index)
    if not math.isclose(total, expected, rel_tol=TOTAL_TOLERANCE, abs_tol=1):
        raise RuntimeError(f"{query.target.name}: Pontoon's total is {total:,}, but tantivy's is {expected:,}")
    tantivy_round = partial(cpu_milliseconds, partial(query.baseline, index), time.thread_time)
    times, tantivy_times = options.alternate(pontoon_round, tantivy_round)
    result = compare(query.target, times, tantivy_times, "CPU ms")
    return result._replace(measured=f"{result.measured}; totals {total:,} and {expected:,}")


def queries(options: Options) -> Iterator[Result]:
    """Ten queries on 20,000 and 200,000 documents in one shard. The CPU time of node and proxy, to tantivy's."""
    for size in [FEW_DOCUMENTS, DOCUMENTS]:
        documents = make_documents(options.scaled(size))
        with loaded_cluster(documents) as cluster:
            index = Tantivy(documents)
            for query in QUERIES.values():
                name = f"{len(documents):,}: {query.target.name}"
                target = query.target._replace(name=name) if size == DOCUMENTS else Target(name)
                yield measure(query._replace(target=target), cluster, index, options)
