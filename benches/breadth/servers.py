"""Starts Pontoon and Redis with matching settings."""

import ssl
from collections.abc import Iterable
from dataclasses import dataclass
from typing import NamedTuple

from harness import Cluster, Processes, Server, shard, table

# With the default threshold, the proxy's slow log would record every request on a busy machine.
SLOW_LOG_MICROSECONDS = 10_000_000


@dataclass(frozen=True)
class Setup:
    shards: int = 1
    memory_limit: str | None = None
    tls: bool = False
    replicas: int = 1


class Store(NamedTuple):
    """Pontoon or Redis. Clients connect to `front`, and the first of `servers` holds the data."""

    front: Server
    servers: list[Server]

    def load(self, requests: Iterable[bytes]) -> None:
        with self.front.connect() as client:
            client.load(requests)

    def cpu_seconds(self) -> list[float]:
        return [server.cpu_seconds() for server in self.servers]


class Pair(NamedTuple):
    pontoon: Store
    redis: Store


def create_certificate(owner: Processes) -> ssl.SSLContext:
    key = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout tls.key"
    owner.run(*f"openssl req -x509 {key} -subj /CN=localhost -out tls.crt".split())
    context = ssl.create_default_context(cafile=owner.directory / "tls.crt")
    # Otherwise each server picks its own group, and those differ greatly in cost.
    context.set_ecdh_curve("X25519")
    return context


def start_pontoon(cluster: Cluster, setup: Setup) -> Store:
    nodes = [f"n{i + 1}" for i in range(setup.replicas)]
    tables = [shard(f"s{i}", nodes) for i in range(setup.shards)]
    if setup.memory_limit:
        tables.append(table("memory", limit=setup.memory_limit, policy="allkeys-lru"))
    cluster.bootstrap(setup.replicas, tables, "--threads", 1)
    flags = f"--workers 1 --parameter slowlog-log-slower-than={SLOW_LOG_MICROSECONDS}"
    tls = None
    if setup.tls:
        tls = create_certificate(cluster)
        flags += " --tls ."
    proxy = cluster.start_proxy(*flags.split(), tls=tls)
    return Store(proxy, [*cluster.nodes.values(), proxy])


def start_redis(owner: Processes, program: str, setup: Setup) -> Store:
    server = Server(owner, "redis")
    flags = "--bind 127.0.0.1 --save 86400 1 --appendonly yes --appendfsync always --auto-aof-rewrite-percentage 0"
    if setup.tls:
        server.tls = create_certificate(owner)
        flags += f" --port 0 --tls-port {server.port}"
        flags += " --tls-cert-file tls.crt --tls-key-file tls.key --tls-auth-clients no"
    else:
        flags += f" --port {server.port}"
    if setup.memory_limit:
        flags += f" --maxmemory {setup.memory_limit} --maxmemory-policy allkeys-lru"
    server.start(program, *flags.split())
    server.wait_until_serving()
    return Store(server, [server])
