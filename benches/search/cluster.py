"""One node behind one proxy, and the state of the node's indexes."""

from collections import defaultdict
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from typing import Any

from harness import Cluster, Command, encode, find_optimized_pontoon, shard

SHARDS = 4
TIMEOUT_SECONDS = 300
POLL_SECONDS = 0.02
# Serving the metrics adds to the node's CPU time, which is measured while it links.
LINK_POLL_SECONDS = 0.2
PROBE_KEYS_MAX = 100
# With the default threshold, the proxy's slow log would record every request on a busy machine.
SLOW_LOG_MICROSECONDS = 10_000_000

# The values of each metric, in the order of their labels. A metric that is absent has none.
Metrics = defaultdict[str, list[float]]


class SearchCluster(Cluster):
    def __init__(self, shards: int) -> None:
        super().__init__(find_optimized_pontoon(), timeout=TIMEOUT_SECONDS)
        self.shards = shards
        self.node = self.add_node("n")
        self.write_config(shard(f"data{i}", ["n"]) for i in range(shards))

    def run_node(self, flags: str) -> None:
        self.start_node("n", "--threads", 1, *flags.split())

    def serve(self) -> None:
        """Starts a proxy, and connects to it."""
        slow_log = f"slowlog-log-slower-than={SLOW_LOG_MICROSECONDS}"
        self.proxy = self.start_proxy("--workers", 1, "--deadline-ms", 30_000, "--parameter", slow_log)
        self._client = self.enter_context(self.proxy.connect())

    def stop(self) -> None:
        """Stops both processes, and keeps the data."""
        self._client.close()
        self.proxy.stop()
        self.node.stop()

    def call(self, *words: str | bytes | int) -> Any:
        return self._client.call(*words)

    def load(self, commands: Iterable[Command]) -> None:
        self.send(map(encode, commands))

    def send(self, requests: Iterable[bytes]) -> None:
        with self.proxy.connect() as client:
            client.load(requests)

    def cpu_seconds(self) -> float:
        return self.node.cpu_seconds() + self.proxy.cpu_seconds()

    def metrics(self) -> Metrics:
        metrics: Metrics = defaultdict(list)
        for series, value in sorted(self.node.series().items()):
            name, _, labels = series.removeprefix("pontoon_node_").partition("{")
            # The catalog has a replica too, which holds no documents.
            if "shard=" not in labels or 'shard="data' in labels:
                metrics[name].append(value)
        return metrics

    def total(self, metric: str) -> float:
        return sum(self.metrics()[metric])

    def create_index(self, name: str, schema: str) -> None:
        self.call("FT.CREATE", name, "PREFIX", 1, "doc:", "SCHEMA", *schema.split())

    def wait_for_indexes(self, documents: int, indexes: int = 1) -> None:
        """Polls the metrics, because FT.INFO would scan whatever is stale."""

        def are_current() -> bool:
            metrics = self.metrics()
            for problem in ["indexes_failed", "index_deferred", "index_rejected"]:
                if any(metrics[problem]):
                    raise RuntimeError(f"the index is incomplete: {problem} is {sum(metrics[problem]):.0f}")
            return (
                metrics["indexes"] == [indexes] * self.shards
                and sum(metrics["index_documents"]) == documents * indexes
                and not any(metrics["index_stale_keys"] + metrics["index_stale_slots"])
            )

        self.wait_until("the indexes are current", are_current, pause=POLL_SECONDS)

    def unlinked_vectors(self) -> float:
        counts = self.metrics()["index_unlinked_vectors"]
        if len(counts) != self.shards:
            raise RuntimeError("the node does not report pontoon_node_index_unlinked_vectors for each shard")
        return sum(counts)

    def wait_for_links(self) -> None:
        """Call `wait_for_indexes` first, because the vector of a stale key does not count as unlinked."""
        self.wait_until("all vectors are linked", lambda: self.unlinked_vectors() == 0, pause=LINK_POLL_SECONDS)

    def set_key_in_each_shard(self, value: str) -> list[str]:
        """Writes new strings until each shard has received one, and returns one key of each shard."""
        keys: dict[int, str] = {}
        for number in range(PROBE_KEYS_MAX):
            key = f"string:{number}"
            before = self.metrics()["keys"]
            self.call("SET", key, value)
            after = self.metrics()["keys"]
            keys.update({i: key for i in range(self.shards) if after[i] > before[i]})
            if len(keys) == self.shards:
                return list(keys.values())
        raise RuntimeError(f"{PROBE_KEYS_MAX} keys reached only {len(keys)} shards")


@contextmanager
def start_cluster(shards: int = SHARDS, node_flags: str = "") -> Iterator[SearchCluster]:
    with SearchCluster(shards) as cluster:
        cluster.run_node(node_flags)
        cluster.init()
        cluster.serve()
        yield cluster
