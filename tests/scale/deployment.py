"""A cluster of any size. Each node has one thread and each proxy one worker, so that no count depends on the CPUs."""

from harness import Cluster, address, free_port

# jemalloc returns freed pages immediately, so that resident memory shows what a process still holds.
ENVIRONMENT = dict.fromkeys(["MALLOC_CONF", "_RJEM_MALLOC_CONF"], "dirty_decay_ms:0,muzzy_decay_ms:0")


class Deployment(Cluster):
    def __init__(self, program, logs):
        super().__init__(program, logs=logs, environment=ENVIRONMENT)

    def init(self):
        super().init()
        self.wait_until_settled()

    def start_node(self, name, *flags):
        node = super().start_node(name, "--threads", 1, *flags)
        node.wait_until_listening()
        return node

    def add_proxy(self, name):
        flags = ["--name", name, "--workers", 1, "--deadline-ms", 30_000, "--sentinel-listen", address(free_port())]
        return self.start_proxy(*flags, name=name)

    def edit(self, tables):
        """Returns once the cluster has accepted the edit. Call it only on a settled cluster."""
        revision = self.revision()
        self.write_config(tables)
        self.wait_until(f"version {self.config_version} is accepted", lambda: self.revision() > revision)

    def revision(self):
        return self.nodes["n1"].metric("pontoon_node_catalog_revision")
