"""The cluster that most scenarios measure, and the load from `redis-benchmark`."""

from collections.abc import Iterable, Iterator
from contextlib import contextmanager

from harness import Cluster, Server

TIMEOUT_SECONDS = 300
# Polling competes with the cluster for CPU time.
POLL_SECONDS = 0.25


@contextmanager
def local_cluster(program: str, node_count: int, tables: Iterable[str], *node_flags: str) -> Iterator[Cluster]:
    """Nodes `n1`, `n2` and so on, and one proxy with one worker."""
    with Cluster(program, timeout=TIMEOUT_SECONDS) as cluster:
        cluster.bootstrap(node_count, tables, *node_flags)
        cluster.start_proxy("--workers", 1)
        yield cluster


def benchmark_command(proxy: Server, test: str, keys: int) -> list[str]:
    """The start of a `redis-benchmark` command line, for values of 100 bytes."""
    return ["redis-benchmark", "-p", str(proxy.port), "-t", test, "-d", "100", "-r", str(keys), "--csv"]


def benchmark(cluster: Cluster, test: str, keys: int, *flags: str | int) -> str:
    """Runs that command, however long it takes, and returns its CSV."""
    return cluster.run(*benchmark_command(cluster.proxies[0], test, keys), *flags, timeout=None).stdout
