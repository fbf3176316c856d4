"""Redis as the control: a master with a replica and three Sentinels, a cluster, and a single server."""

import signal
import time

from harness import HOST, Processes, Server, address, free_port
from pontoon import DOWNTIME, OVERLAP, TIMEOUT, Pontoon

PASSWORD = "secret"
SLOTS = 16384
# Pontoon changes its map in one step, so the imports that make one map must follow each other quickly.
POLL = 0.005
DATA = ["appendonly yes", "repl-diskless-sync-delay 0"]


def slot_ranges(server):
    """Returns the first slot, the last slot and the master's port of each range."""
    return [(first, last, master[1]) for first, last, master, *_ in server.call("CLUSTER", "SLOTS")]


class Redis(Processes):
    def __init__(self, logs, layout):
        super().__init__(logs=logs, timeout=TIMEOUT)
        self.layout = layout

    def start(self):
        replicas = self.layout.replicas
        self.plain = self.add(DATA)
        master = self.add(DATA)
        self.pair = [master, self.add([*DATA, f"replicaof {HOST} {master.port}"])]
        self.cluster = [self.add_clustered() for _ in range(3 * replicas)]
        self.manage("create", *(server.address for server in self.cluster), "--cluster-replicas", replicas - 1)
        self.seed = self.cluster[-1]
        self.serving = self.cluster[:3]
        # Meeting takes seconds, so future masters join now. They have no slots until their turn.
        self.spares = [self.add_clustered() for _ in range(5)] if "move" in self.layout.events else []
        for spare in self.spares:
            self.manage("add-node", spare.address, self.seed.address)
        self.cluster += self.spares
        self.wait_until("all nodes have met", lambda: self.all_report(f"cluster_known_nodes:{len(self.cluster)}"))
        monitor = [f"sentinel monitor mymaster {HOST} {master.port} 2", "sentinel down-after-milliseconds mymaster 5000"]
        self.sentinels = [self.add(monitor, "--sentinel") for _ in range(3)]
        self.wait_until("the cluster is up", lambda: self.all_report("cluster_state:ok"))

    def manage(self, *arguments):
        self.run("redis-cli", "--cluster", *arguments, "--cluster-yes")

    def all_report(self, line):
        return all(line in server.call("CLUSTER", "INFO").decode().split() for server in self.cluster)

    def client_variables(self):
        return {
            "CLIENTS_PLAIN": self.plain.address,
            "CLIENTS_CLUSTER": self.seed.address,
            "CLIENTS_READONLY": self.seed.address,
            "CLIENTS_SENTINEL": address(*(sentinel.port for sentinel in self.sentinels)),
            "CLIENTS_PASSWORD": PASSWORD,
        }

    def add(self, settings, *flags):
        port = free_port()
        home = self.directory / str(port)
        home.mkdir()
        common = [f"bind {HOST}", f"port {port}", f'dir "{home}"', f"user shop on >{PASSWORD} ~* &* +@all"]
        (home / "redis.conf").write_text("\n".join([*common, *settings, ""]))
        server = Server(self, f"redis-{port}", port)
        server.start("redis-server", home / "redis.conf", *flags)
        self.wait_for_pong(server)
        return server

    def add_clustered(self):
        clustered = ["cluster-enabled yes", "cluster-node-timeout 5000", "cluster-allow-replica-migration no"]
        return self.add([*DATA, *clustered, "hz 100", f"cluster-port {free_port()}"])

    def wait_for_pong(self, server):
        self.wait_until(f"{server.name} answers", lambda: server.call("PING") == b"PONG")

    def masters(self):
        """The Sentinels' master, and one of the cluster that is not the clients' first address."""
        groups = [self.pair, self.cluster[:-1]]
        return [next(server for server in group if server.call("ROLE")[0] == b"master") for group in groups]

    def kill_all(self, servers):
        for server in servers:
            server.kill()

    def restart_all(self, servers):
        for server in servers:
            server.restart()
            self.wait_for_pong(server)

    def crash(self):
        servers = [self.plain, *self.masters()]
        self.kill_all(servers)
        time.sleep(DOWNTIME)
        self.restart_all(servers)
        yield "crash"

    def depart(self):
        servers = self.masters()
        self.kill_all(servers)
        yield "depart"
        self.restart_all(servers)
        yield "depart-back"

    def hang(self):
        # A proxy is a master and a Sentinel in one process. Three turns reach whichever of them a client has chosen.
        for master, sentinel in zip(self.cluster, self.sentinels, strict=False):
            servers = [self.masters()[0], master, sentinel]
            for server in servers:
                server.process.send_signal(signal.SIGSTOP)
            yield "hang"
            self.kill_all(servers)
            self.restart_all(servers)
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
            old.kill()
        yield "move"

    idle = Pontoon.idle

    def share_slots(self, masters):
        """Gives the masters equal ranges, in their order."""
        for index, master in enumerate(masters):
            first = index * SLOTS // len(masters)
            last = (index + 1) * SLOTS // len(masters) - 1
            for start, end, owner in slot_ranges(master):
                if owner != master.port and start <= last and end >= first:
                    self.import_slots(master, max(start, first), min(end, last))

    def import_slots(self, master, first, last):
        def knows(node):
            return any(owner == master.port and start <= first <= end for start, end, owner in slot_ranges(node))

        self.wait_until("the import begins", lambda: master.call("CLUSTER", "MIGRATION", "IMPORT", first, last), pause=POLL)
        self.wait_until("all nodes know the new owner", lambda: all(map(knows, self.cluster)), pause=POLL)
