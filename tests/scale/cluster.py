"""A cluster of any size. Each node has one thread and each proxy one worker, so that no count depends on the CPUs."""

import http.client
import json
import os
import subprocess
from contextlib import closing

from balancer import HOST
from servers import address, ask, free_port, wait_until

# jemalloc returns freed pages immediately, so that resident memory shows what a process still holds.
ENVIRONMENT = os.environ | dict.fromkeys(["MALLOC_CONF", "_RJEM_MALLOC_CONF"], "dirty_decay_ms:0,muzzy_decay_ms:0")


class Server:
    """A node or a proxy."""

    def __init__(self, name):
        self.name = name
        self.port = free_port()
        self.admin_port = free_port()
        self.process = None

    def series(self):
        with closing(http.client.HTTPConnection(HOST, self.admin_port, timeout=30)) as connection:
            connection.request("GET", "/metrics")
            lines = connection.getresponse().read().decode().splitlines()
        samples = [line.rpartition(" ") for line in lines if line and not line.startswith("#")]
        return {name: float(value) for name, _, value in samples}

    def metric(self, name):
        """The sum over all labels."""
        values = [value for series, value in self.series().items() if series.partition("{")[0] == name]
        if not values:
            raise LookupError(f"{self.name} does not report {name}")
        return sum(values)

    def is_listening(self):
        try:
            return bool(self.series())
        except OSError:
            return False


class Cluster:
    def __init__(self, program, processes, folder):
        self.program = program
        self.processes = processes
        self.folder = folder
        self.config = folder / "shards.toml"
        self.version = 0
        self.nodes = []
        self.proxies = []

    def __enter__(self):
        return self

    def __exit__(self, *_exception):
        self.processes.close()

    def bootstrap(self, node_count, tables, node_flags=()):
        self.nodes = [Server(f"n{number}") for number in range(1, node_count + 1)]
        self.write_config(tables)
        for node in self.nodes:
            self.start_node(node, node_flags)
        self.cli("init")
        self.await_settled()

    def write_config(self, tables):
        self.version += 1
        nodes = [table("[node]", name=node.name, addr=address(node.port)) for node in self.nodes]
        draft = self.config.with_suffix(".draft")
        draft.write_text("".join([f"version = {self.version}\n", *tables, *nodes]))
        draft.replace(self.config)

    def edit(self, tables):
        """Returns once the cluster has accepted the edit. Call it only on a settled cluster."""
        revision = self.revision()
        self.write_config(tables)
        wait_until(f"version {self.version} is accepted", lambda: self.revision() > revision)

    def revision(self):
        return self.nodes[0].metric("pontoon_node_catalog_revision")

    def await_settled(self):
        self.cli("status", "--watch", "--until-settled")

    def cli(self, *arguments):
        with (self.processes.logs / "cli.log").open("a") as log:
            command = [self.program, *arguments, "--config", self.config]
            subprocess.run(command, stdout=log, stderr=log, check=True, timeout=120)

    def start(self, role, server, flags):
        command = [self.program, role, "--config", self.config, "--name", server.name]
        command += ["--admin-listen", address(server.admin_port), *flags]
        server.process = self.processes.start(server.name, command, env=ENVIRONMENT)

    def start_node(self, node, flags=()):
        self.start("node", node, ["--threads", "1", "--data", self.folder / node.name, *flags])
        wait_until(f"{node.name} listens", node.is_listening, pause=0.05)

    def add_proxy(self, name):
        proxy = Server(name)
        flags = ["--workers", "1", "--deadline-ms", "30000", "--listen", address(proxy.port)]
        self.start("proxy", proxy, [*flags, "--sentinel-listen", address(free_port())])
        wait_until(f"{name} serves", lambda: any(word[0] == ":" for word in ask(proxy.port, "DBSIZE")), pause=0.05)
        self.proxies.append(proxy)
        return proxy


def table(header, **keys):
    return f"[{header}]\n" + "".join(f"{key} = {json.dumps(value)}\n" for key, value in keys.items())
