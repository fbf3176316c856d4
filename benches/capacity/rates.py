"""What memory limits cost: the rates of a node and a proxy in containers, divided by those of a pair outside them."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from statistics import median
from typing import NamedTuple

from cgroup import container
from harness import Cluster, find_optimized_pontoon, table

ROUNDS = 5
# In this order, each command finds the data that it needs.
COMMANDS = ["set", "get", "lpush", "lpop"]


class Load(NamedTuple):
    value_bytes: int
    pipeline: int
    requests: int


LOADS = [Load(value_bytes=100, pipeline=64, requests=300_000), Load(value_bytes=100_000, pipeline=8, requests=2_000)]


@contextmanager
def node_and_proxy(
    *node_flags: str, node_launcher: Sequence[str] = (), proxy_launcher: Sequence[str] = ()
) -> Iterator[Cluster]:
    with Cluster(find_optimized_pontoon()) as cluster:
        cluster.add_node("n1")
        cluster.write_config([table("placement", shards=2, replicas=1)])
        cluster.start_node("n1", "--threads", "1", *node_flags, launcher=[*node_launcher, cluster.program])
        cluster.init()
        cluster.start_proxy("--workers", "1", launcher=[*proxy_launcher, cluster.program])
        yield cluster


def rate(cluster: Cluster, command: str, load: Load) -> float:
    flags = ["-t", command, "-d", str(load.value_bytes), "-P", str(load.pipeline), "-n", str(load.requests)]
    output = cluster.run("redis-benchmark", "-p", cluster.proxies[0].port, "--csv", "-c", 8, "-r", 1000, *flags).stdout
    return float(output.splitlines()[-1].split(",")[1].strip('"'))


def rates(container_bytes: int) -> bool:
    with (
        container(container_bytes, "node") as node_launcher,
        container(container_bytes, "proxy") as proxy_launcher,
        node_and_proxy(node_launcher=node_launcher, proxy_launcher=proxy_launcher) as limited,
        node_and_proxy("--max-memory", "0") as unlimited,
    ):
        for load in LOADS:
            ratios: dict[str, list[float]] = {command: [] for command in COMMANDS}
            for number in range(ROUNDS):
                order = [limited, unlimited] if number % 2 else [unlimited, limited]
                for command in COMMANDS:
                    measured = {cluster: rate(cluster, command, load) for cluster in order}
                    ratios[command].append(measured[limited] / measured[unlimited])
            for command, values in ratios.items():
                spread = f"{median(values):.2f} ({min(values):.2f}-{max(values):.2f})"
                print(f"{command.upper()} of {load.value_bytes:,} bytes: {spread}", flush=True)
    return True
