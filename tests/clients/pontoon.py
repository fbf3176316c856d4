"""Three nodes, three shards and three proxies, and the events that happen to them.

An event is a generator. At each `yield`, the clients must recover before it continues.
"""

import dataclasses
import json
import signal
import time

from balancer import Balancer
from harness import Client, Cluster, address, free_port, shard

EVENTS = ("leader", "reshard", "restart", "depart", "crash", "hang", "join", "move", "idle")
NODES = ["n1", "n2", "n3"]
# Longer than the clients' refresh period, so that they see the proxy's absence.
DOWNTIME = 6
# How long a proxy and its successor both serve.
OVERLAP = 3
TIMEOUT = 60


@dataclasses.dataclass
class Layout:
    events: tuple = EVENTS
    control: bool = False
    announced: bool = False
    replica_port: bool = False
    replicas: int = 3
    cluster_enabled: bool = False


def shards(replicas):
    return [shard(name, (NODES[first:] + NODES[:first])[:replicas], weight=1) for first, name in enumerate("abc")]


def start_proxy(cluster, port, *flags, login=()):
    return cluster.start_proxy("--workers", "1", *flags, name=f"proxy-{port}", port=port, login=login)


def restart_proxy(proxy):
    proxy.restart()
    proxy.wait_until_serving()


class Pontoon(Cluster):
    def __init__(self, program, logs, layout):
        super().__init__(program, logs=logs, timeout=TIMEOUT)
        self.layout = layout
        self.sentinel_ports = {}

    def start(self):
        for name in NODES:
            self.add_node(name)
        self.write_config(shards(self.layout.replicas))
        self.password = self.cli("user", "add", "shop", "--offline").stdout.strip()
        self.cli("user", "set", "default", "off", "--offline")
        for name in NODES:
            self.start_node(name)
        self.init()

        self.balancer = Balancer(free_port(), [], checks_health=True)
        self.sentinels = [Balancer(free_port(), []) for _ in range(3)]
        for balancer in [self.balancer, *self.sentinels]:
            self.callback(balancer.close)
        # The proxies behind the balancers, including any that is down.
        self.targets = [self.add_proxy() for _ in self.sentinels]
        self.update_addresses()

    def client_variables(self):
        variables = {f"CLIENTS_{mode}": address(self.balancer.port) for mode in ["PLAIN", "CLUSTER", "READONLY"]}
        variables["CLIENTS_SENTINEL"] = address(*(sentinel.port for sentinel in self.sentinels))
        variables["CLIENTS_PASSWORD"] = self.password
        if self.layout.announced:
            variables["CLIENTS_ANNOUNCED"] = "1"
        return variables

    def add_proxy(self):
        sentinel_port = free_port()
        flags = ["--sentinel-listen", address(sentinel_port)]
        if self.layout.cluster_enabled:
            flags += ["--cluster-enabled"]
        if self.layout.announced:
            flags += ["--announce", address(self.balancer.port)]
        if self.layout.replica_port:
            flags += ["--replica-listen", address(free_port())]
        proxy = start_proxy(self, free_port(), *flags, login=["shop", self.password])
        self.sentinel_ports[proxy] = sentinel_port
        return proxy

    def update_addresses(self):
        self.balancer.targets = [proxy.port for proxy in self.targets]
        for sentinel, proxy in zip(self.sentinels, self.targets, strict=False):
            sentinel.targets = [self.sentinel_ports[proxy]]

    def master(self):
        """The proxy that the Sentinel clients use, so that an event reaches the clients of every mode."""
        with Client(self.sentinel_ports[self.targets[0]]) as sentinel:
            # Nil while the proxy is not ready.
            reply = sentinel.call("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster") or []
        return next((proxy for proxy in self.targets if b"%d" % proxy.port in reply), self.targets[0])

    def leader(self):
        node = self.nodes[json.loads(self.cli("status", "--json").stdout)["shards"][0]["leader"]]
        node.kill()
        yield "leader"
        node.restart()
        yield "leader-back"

    def reshard(self):
        self.cli("reshard", "add-shard", "d", "--nodes", ",".join(NODES), "--yes", "--watch", timeout=2 * TIMEOUT)
        yield "reshard"

    def restart(self):
        # Without a downtime, a client sees the new process under the old one's slots.
        for proxy in self.targets:
            proxy.stop()
            restart_proxy(proxy)
            time.sleep(2)
        yield "restart"

    def crash(self):
        proxy = self.master()
        # The nodes pause, so that writes are in flight when the proxy dies.
        for node in self.nodes.values():
            node.process.send_signal(signal.SIGSTOP)
        time.sleep(1)
        proxy.kill()
        for node in self.nodes.values():
            node.process.send_signal(signal.SIGCONT)
        time.sleep(DOWNTIME)
        restart_proxy(proxy)
        yield "crash"

    def depart(self):
        proxy = self.master()
        proxy.stop()
        yield "depart"
        restart_proxy(proxy)
        yield "depart-back"

    def hang(self):
        proxy = self.master()
        proxy.process.send_signal(signal.SIGSTOP)
        yield "hang"
        restart_proxy(proxy)
        yield "hang-back"

    def join(self):
        self.targets.append(self.add_proxy())
        self.update_addresses()
        time.sleep(DOWNTIME)
        yield "join"

    def move(self):
        """As in a rolling update on Kubernetes, each proxy stops once its successor serves at another address."""
        for index, old in enumerate(self.targets):
            self.targets[index] = self.add_proxy()
            self.update_addresses()
            time.sleep(OVERLAP)
            old.stop()
        yield "move"

    def idle(self):
        """Outlasts the lease of Redisson's locks, and the 30 s for which a departed proxy stays listed."""
        time.sleep(32)
        yield "idle"
