"""Redis as the control: a master with a replica and three Sentinels, a cluster, and a single server."""

import re
import signal
import subprocess
import time

from balancer import HOST
from pontoon import DOWNTIME, OVERLAP, Pontoon
from servers import address, ask, free_port, kill, wait_until

PASSWORD = "secret"
SLOTS = 16384
# Pontoon changes its map in one step, so the imports that make one map must follow each other quickly.
POLL = 0.005
DATA = ["appendonly yes", "repl-diskless-sync-delay 0"]


def manage(*arguments):
    subprocess.run(["redis-cli", "--cluster", *arguments, "--cluster-yes"], check=True, capture_output=True, timeout=60)


def slot_ranges(port):
    """Returns the first slot, the last slot and the master's port of each range."""
    reply = " ".join(ask(port, "CLUSTER SLOTS"))
    return [tuple(map(int, found)) for found in re.findall(r":(\d+) :(\d+) \*\d+ \$\d+ \S+ :(\d+)", reply)]


class Redis:
    def __init__(self, processes, folder, layout):
        self.processes = processes
        self.folder = folder
        self.servers = {}
        self.plain = self.add(DATA)
        master = self.add(DATA)
        self.pair = [master, self.add([*DATA, f"replicaof {HOST} {master}"])]
        self.cluster = [self.add_clustered() for _ in range(3 * layout.replicas)]
        manage("create", *map(address, self.cluster), "--cluster-replicas", str(layout.replicas - 1))
        self.seed = self.cluster[-1]
        self.serving = self.cluster[:3]
        # Meeting takes seconds, so future masters join now. They have no slots until their turn.
        self.spares = [self.add_clustered() for _ in range(5)] if "move" in layout.events else []
        for port in self.spares:
            manage("add-node", address(port), address(self.seed))
        self.cluster += self.spares
        size = f"cluster_known_nodes:{len(self.cluster)}"
        wait_until("all nodes have met", lambda: all(size in ask(port, "CLUSTER INFO") for port in self.cluster))
        monitor = [f"sentinel monitor mymaster {HOST} {master} 2", "sentinel down-after-milliseconds mymaster 5000"]
        self.sentinels = [self.add(monitor, "--sentinel") for _ in range(3)]
        wait_until("the cluster is up", lambda: all("cluster_state:ok" in ask(p, "CLUSTER INFO") for p in self.cluster))

    def environment(self):
        return {
            "CLIENTS_PLAIN": address(self.plain),
            "CLIENTS_CLUSTER": address(self.seed),
            "CLIENTS_READONLY": address(self.seed),
            "CLIENTS_SENTINEL": address(*self.sentinels),
            "CLIENTS_PASSWORD": PASSWORD,
        }

    def add(self, settings, *flags):
        port = free_port()
        home = self.folder / str(port)
        home.mkdir()
        common = [f"bind {HOST}", f"port {port}", f'dir "{home}"', f"user shop on >{PASSWORD} ~* &* +@all"]
        (home / "redis.conf").write_text("\n".join([*common, *settings, ""]))
        self.start(port, ["redis-server", home / "redis.conf", *flags])
        return port

    def add_clustered(self):
        clustered = ["cluster-enabled yes", "cluster-node-timeout 5000", "cluster-allow-replica-migration no"]
        return self.add([*DATA, *clustered, "hz 100", f"cluster-port {free_port()}"])

    def start(self, port, command):
        self.servers[port] = self.processes.start(f"redis-{port}", command)
        wait_until("Redis accepts connections", lambda: self.answers(port))

    def answers(self, port):
        ping = subprocess.run(["redis-cli", "-h", HOST, "-p", str(port), "PING"], capture_output=True, check=False)
        return b"PONG" in ping.stdout

    def masters(self):
        """The Sentinels' master, and one of the cluster that is not the clients' first address."""
        return [next(p for p in ports if "master" in ask(p, "ROLE")) for ports in [self.pair, self.cluster[:-1]]]

    def stop_all(self, ports):
        for port in ports:
            kill(self.servers[port])

    def start_all(self, ports):
        for port in ports:
            self.start(port, self.servers[port].args)

    def crash(self):
        ports = [self.plain, *self.masters()]
        self.stop_all(ports)
        time.sleep(DOWNTIME)
        self.start_all(ports)
        yield "crash"

    def depart(self):
        ports = self.masters()
        self.stop_all(ports)
        yield "depart"
        self.start_all(ports)
        yield "depart-back"

    def hang(self):
        # A proxy is a master and a Sentinel in one process. Three turns reach whichever of them a client has chosen.
        for master, sentinel in zip(self.cluster, self.sentinels, strict=False):
            ports = [self.masters()[0], master, sentinel]
            for port in ports:
                self.servers[port].send_signal(signal.SIGSTOP)
            yield "hang"
            self.stop_all(ports)
            self.start_all(ports)
            yield "hang-back"

    def join(self):
        self.serving.append(self.spares.pop(0))
        self.share_slots(self.serving)
        time.sleep(DOWNTIME)
        yield "join"

    def move(self):
        """Replaces each master, with the slot maps and the pace of Pontoon's `move`. Departed masters stay listed."""
        for old in list(self.serving):
            self.serving.append(self.spares.pop(0))
            self.share_slots(self.serving)
            time.sleep(OVERLAP)
            self.serving.remove(old)
            self.share_slots(self.serving)
            self.cluster.remove(old)
            kill(self.servers[old])
        yield "move"

    idle = Pontoon.idle

    def share_slots(self, masters):
        """Gives the masters equal ranges, in their order."""
        for index, port in enumerate(masters):
            first = index * SLOTS // len(masters)
            last = (index + 1) * SLOTS // len(masters) - 1
            for start, end, owner in slot_ranges(port):
                if owner != port and start <= last and end >= first:
                    self.import_slots(port, max(start, first), min(end, last))

    def import_slots(self, port, first, last):
        def knows(node):
            return any(owner == port and start <= first <= end for start, end, owner in slot_ranges(node))

        wait_until("the import begins", lambda: ask(port, f"CLUSTER MIGRATION IMPORT {first} {last}")[0][0] != "-", POLL)
        wait_until("all nodes know the new owner", lambda: all(map(knows, self.cluster)), POLL)
