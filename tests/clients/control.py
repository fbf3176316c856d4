"""Redis as the control: a master with a replica and three Sentinels, a cluster of six, and a single server."""

import signal
import subprocess
import time

from balancer import HOST
from pontoon import DOWNTIME
from servers import address, ask, free_port, kill, wait_until

PASSWORD = "secret"
DATA = ["appendonly yes", "repl-diskless-sync-delay 0"]


class Redis:
    def __init__(self, processes, folder):
        self.processes = processes
        self.folder = folder
        self.servers = {}
        self.plain = self.add(DATA)
        master = self.add(DATA)
        self.pair = [master, self.add([*DATA, f"replicaof {HOST} {master}"])]
        clustered = [*DATA, "cluster-enabled yes", "cluster-node-timeout 5000"]
        self.cluster = [self.add([*clustered, f"cluster-port {free_port()}"]) for _ in range(6)]
        create = ["--cluster", "create", *map(address, self.cluster), "--cluster-replicas", "1", "--cluster-yes"]
        subprocess.run(["redis-cli", *create], check=True, capture_output=True, timeout=60)
        monitor = [f"sentinel monitor mymaster {HOST} {master} 2", "sentinel down-after-milliseconds mymaster 5000"]
        self.sentinels = [self.add(monitor, "--sentinel") for _ in range(3)]
        wait_until("the cluster is up", lambda: all("cluster_state:ok" in ask(p, "CLUSTER INFO") for p in self.cluster))

    def environment(self):
        return {
            "CLIENTS_PLAIN": address(self.plain),
            "CLIENTS_CLUSTER": address(self.cluster[-1]),
            "CLIENTS_READONLY": address(self.cluster[-1]),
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
