"""Three nodes, three shards and three proxies, and the events that happen to them.

An event is a generator. At each `yield`, the clients must recover before it continues.
"""

import json
import signal
import subprocess
import time

from balancer import Balancer
from servers import address, ask, free_port, kill, wait_until

NODES = ["n1", "n2", "n3"]
# Longer than the clients' refresh period, so that they see the proxy's absence.
DOWNTIME = 6
# How long a proxy and its successor both serve.
OVERLAP = 3


def reaches_all_shards(port, *login):
    return any(word[0] == ":" for word in ask(port, *login, "DBSIZE"))


class Proxy:
    def __init__(self):
        self.port = free_port()
        self.sentinel_port = free_port()
        self.replica_port = free_port()
        self.process = None


class Cluster:
    """The nodes and their configuration, without users or proxies."""

    def __init__(self, program, processes, folder, layout):
        self.program = program
        self.processes = processes
        self.folder = folder
        self.layout = layout
        self.config = folder / "shards.toml"
        self.nodes = {}
        self.write_config()

    def write_config(self):
        text = "version = 1\n"
        for name in NODES:
            text += f'[[node]]\nname = "{name}"\naddr = "{address(free_port())}"\n'
        for first, name in enumerate("abc"):
            members = (NODES[first:] + NODES[:first])[: self.layout.replicas]
            text += f'[[shard]]\nname = "{name}"\nnodes = {json.dumps(members)}\nweight = 1\n'
        self.config.write_text(text)

    def command(self, *arguments):
        return [self.program, *arguments, "--config", self.config]

    def cli(self, *arguments):
        with (self.processes.logs / "cli.log").open("a") as log:
            return subprocess.check_output(self.command(*arguments), stderr=log, text=True, timeout=120)

    def try_init(self):
        try:
            self.cli("init")
        except subprocess.CalledProcessError:
            return False
        return True

    def start_node(self, name):
        return self.processes.start(name, self.command("node", "--name", name, "--data", self.folder / name))

    def start_nodes(self):
        self.nodes = {name: self.start_node(name) for name in NODES}
        wait_until("the nodes are initialized", self.try_init)

    def start_open_proxy(self, port, *flags):
        """Returns the process of a proxy that needs no login, once it serves."""
        command = self.command("proxy", "--workers", "1", "--listen", address(port), *flags)
        process = self.processes.start(f"proxy-{port}", command)
        wait_until("the proxy serves", lambda: reaches_all_shards(port))
        return process


class Pontoon(Cluster):
    def __init__(self, program, processes, folder, layout):
        super().__init__(program, processes, folder, layout)
        self.password = self.cli("user", "add", "shop", "--offline").strip()
        self.cli("user", "set", "default", "off", "--offline")
        self.start_nodes()

        self.proxies = [Proxy() for _ in range(3)]
        self.balancer = Balancer(free_port(), [], checks_health=True)
        self.sentinels = [Balancer(free_port(), []) for _ in self.proxies]
        for balancer in [self.balancer, *self.sentinels]:
            processes.callback(balancer.close)
        for proxy in self.proxies:
            self.start_proxy(proxy)
        self.update_addresses()

    def environment(self):
        variables = {f"CLIENTS_{mode}": address(self.balancer.port) for mode in ["PLAIN", "CLUSTER", "READONLY"]}
        variables["CLIENTS_SENTINEL"] = address(*(sentinel.port for sentinel in self.sentinels))
        variables["CLIENTS_PASSWORD"] = self.password
        if self.layout.announced:
            variables["CLIENTS_ANNOUNCED"] = "1"
        return variables

    def start_proxy(self, proxy):
        flags = ["--workers", "1", "--listen", address(proxy.port)]
        flags += ["--sentinel-listen", address(proxy.sentinel_port), "--sentinel-master", "agreed"]
        if self.layout.announced:
            flags += ["--announce", address(self.balancer.port)]
        if self.layout.replica_port:
            flags += ["--replica-listen", address(proxy.replica_port)]
        proxy.process = self.processes.start(f"proxy-{proxy.port}", self.command("proxy", *flags))
        login = f"AUTH shop {self.password}"
        wait_until("the proxy serves", lambda: reaches_all_shards(proxy.port, login))

    def stop_proxy(self, proxy):
        proxy.process.terminate()
        proxy.process.wait(timeout=60)

    def update_addresses(self):
        self.balancer.targets = [proxy.port for proxy in self.proxies]
        for sentinel, proxy in zip(self.sentinels, self.proxies, strict=False):
            sentinel.targets = [proxy.sentinel_port]

    def master(self):
        """The proxy that the Sentinel clients use, so that an event reaches the clients of every mode."""
        reply = ask(self.proxies[0].sentinel_port, "SENTINEL GET-MASTER-ADDR-BY-NAME mymaster")
        return next((proxy for proxy in self.proxies if str(proxy.port) in reply), self.proxies[0])

    def leader(self):
        name = json.loads(self.cli("status", "--json"))["shards"][0]["leader"]
        kill(self.nodes[name])
        yield "leader"
        self.nodes[name] = self.start_node(name)
        yield "leader-back"

    def reshard(self):
        self.cli("reshard", "add-shard", "d", "--nodes", ",".join(NODES), "--yes", "--watch")
        yield "reshard"

    def restart(self):
        # Without a downtime, a client sees the new process under the old one's slots.
        for proxy in self.proxies:
            self.stop_proxy(proxy)
            self.start_proxy(proxy)
            time.sleep(2)
        yield "restart"

    def crash(self):
        proxy = self.master()
        # The nodes pause, so that writes are in flight when the proxy dies.
        for node in self.nodes.values():
            node.send_signal(signal.SIGSTOP)
        time.sleep(1)
        kill(proxy.process)
        for node in self.nodes.values():
            node.send_signal(signal.SIGCONT)
        time.sleep(DOWNTIME)
        self.start_proxy(proxy)
        yield "crash"

    def depart(self):
        proxy = self.master()
        self.stop_proxy(proxy)
        yield "depart"
        self.start_proxy(proxy)
        yield "depart-back"

    def hang(self):
        proxy = self.master()
        proxy.process.send_signal(signal.SIGSTOP)
        yield "hang"
        kill(proxy.process)
        self.start_proxy(proxy)
        yield "hang-back"

    def join(self):
        self.proxies.append(Proxy())
        self.start_proxy(self.proxies[-1])
        self.update_addresses()
        time.sleep(DOWNTIME)
        yield "join"

    def move(self):
        """As in a rolling update on Kubernetes, each proxy stops once its successor serves at another address."""
        for index, old in enumerate(self.proxies):
            self.proxies[index] = Proxy()
            self.start_proxy(self.proxies[index])
            self.update_addresses()
            time.sleep(OVERLAP)
            self.stop_proxy(old)
        yield "move"

    def idle(self):
        """Outlasts the lease of Redisson's locks, and the 30 s for which a departed proxy stays listed."""
        time.sleep(32)
        yield "idle"
