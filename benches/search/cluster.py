"""One node behind one proxy, and the node's metrics."""

import http.client
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path
from socket import create_connection
from subprocess import DEVNULL
from typing import Any

import redis

sys.path.append(str(Path(__file__).resolve().parents[1] / "breadth"))

from resp import PING, receive
from servers import LOAD_BATCH_BYTES, PONTOON, SLOW_LOG_MICROSECONDS, free_port, stop

HOST = "127.0.0.1"
SHARDS = 4
TIMEOUT_SECONDS = 300
POLL_SECONDS = 0.02
# Serving the metrics adds to the node's CPU time, which is measured while it links.
LINK_POLL_SECONDS = 0.2
PROBE_KEYS_MAX = 100

# The values of each metric, in the order of their labels. A metric that is absent has none.
Metrics = defaultdict[str, list[float]]


class Cluster:
    def __init__(self, directory: Path, shards: int) -> None:
        self.shards = shards
        self.port = free_port()
        self._admin_port = free_port()
        self._directory = directory
        self._processes: dict[str, subprocess.Popen[bytes]] = {}
        self._connection = redis.Connection(host=HOST, port=self.port, protocol=2, socket_timeout=TIMEOUT_SECONDS)
        config = f'version = 1\n[[node]]\nname = "n"\naddr = "{HOST}:{free_port()}"\n'
        config += "".join(f'[[shard]]\nname = "data{i}"\nnodes = ["n"]\n' for i in range(shards))
        (directory / "shards.toml").write_text(config, encoding="utf-8")

    def _spawn(self, role: str, flags: str) -> None:
        command = [PONTOON, role, "--config", "shards.toml", *flags.split()]
        with (self._directory / f"{role}.log").open("w") as log:
            self._processes[role] = subprocess.Popen(command, cwd=self._directory, stdout=log, stderr=log)

    def start_node(self, flags: str) -> None:
        self._spawn("node", f"--name n --data n --threads 1 --admin-listen {HOST}:{self._admin_port} {flags}")

    def initialize(self) -> None:
        command = [PONTOON, "init", "--config", "shards.toml"]
        self.wait_until(
            "`pontoon init` succeeds",
            lambda: subprocess.call(command, cwd=self._directory, stdout=DEVNULL, stderr=DEVNULL) == 0,
        )

    def start_proxy(self) -> None:
        slow_log = f"--parameter slowlog-log-slower-than={SLOW_LOG_MICROSECONDS}"
        self._spawn("proxy", f"--workers 1 --listen {HOST}:{self.port} --deadline-ms 30000 {slow_log}")

    def wait_for_proxy(self) -> None:
        self.wait_until("the proxy serves", lambda: self.call("DBSIZE") >= 0)

    def close(self) -> None:
        """Stops both processes, and keeps the data."""
        self._connection.disconnect()
        with ExitStack() as stack:
            for process in self._processes.values():
                stack.callback(stop, process)
            self._processes.clear()

    def call(self, *words: str | bytes | int) -> Any:
        self._connection.send_command(*words)
        return self._connection.read_response()

    def load(self, commands: Iterable[Sequence[bytes]]) -> None:
        self.send(batches(commands))

    def send(self, encoded: Iterable[bytearray]) -> None:
        with create_connection((HOST, self.port), TIMEOUT_SECONDS) as connection:
            for batch in encoded:
                connection.sendall(batch + PING)
                receive(connection)

    def pid(self, role: str) -> int:
        return self._processes[role].pid

    def cpu_seconds(self, role: str | None = None) -> float:
        """Of one process, or of both. The clock ID is the one that Linux's clock_getcpuclockid returns."""
        roles = [role] if role else list(self._processes)
        return sum(time.clock_gettime(~self.pid(each) << 3 | 2) for each in roles)

    def metrics(self) -> Metrics:
        with closing(http.client.HTTPConnection(HOST, self._admin_port, timeout=TIMEOUT_SECONDS)) as connection:
            connection.request("GET", "/metrics")
            lines = connection.getresponse().read().decode().splitlines()
        metrics: Metrics = defaultdict(list)
        for line in sorted(line for line in lines if line.startswith("pontoon_node_")):
            series, _, value = line.removeprefix("pontoon_node_").rpartition(" ")
            name, _, labels = series.partition("{")
            # The catalog has a replica too, which holds no documents.
            if "shard=" not in labels or 'shard="data' in labels:
                metrics[name].append(float(value))
        return metrics

    def total(self, metric: str) -> float:
        return sum(self.metrics()[metric])

    def wait_until(self, what: str, condition: Callable[[], bool], poll_seconds: float = POLL_SECONDS) -> None:
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while time.monotonic() < deadline:
            with suppress(OSError, redis.RedisError):
                if condition():
                    return
            for role, process in self._processes.items():
                if process.poll() is not None:
                    raise RuntimeError(f"the {role} exited:\n" + (self._directory / f"{role}.log").read_text())
            time.sleep(poll_seconds)
        raise RuntimeError(f"timed out waiting until {what}")

    def create_index(self, name: str, schema: str) -> None:
        self.call("FT.CREATE", name, "PREFIX", 1, "doc:", "SCHEMA", *schema.split())

    def wait_for_indexes(self, documents: int, indexes: int = 1) -> None:
        """Polls the metrics, because FT.INFO would scan whatever is stale."""

        def are_current() -> bool:
            metrics = self.metrics()
            for problem in ["indexes_failed", "index_deferred", "index_rejected"]:
                if any(metrics[problem]):
                    raise RuntimeError(f"the index is incomplete: {problem} is {sum(metrics[problem]):.0f}")
            return (
                metrics["indexes"] == [indexes] * self.shards
                and sum(metrics["index_documents"]) == documents * indexes
                and not any(metrics["index_stale_keys"] + metrics["index_stale_slots"])
            )

        self.wait_until("the indexes are current", are_current)

    def unlinked_vectors(self) -> float:
        counts = self.metrics()["index_unlinked_vectors"]
        if len(counts) != self.shards:
            raise RuntimeError("the node does not report pontoon_node_index_unlinked_vectors for each shard")
        return sum(counts)

    def wait_for_links(self) -> None:
        """Call `wait_for_indexes` first, because the vector of a stale key does not count as unlinked."""
        self.wait_until("all vectors are linked", lambda: self.unlinked_vectors() == 0, LINK_POLL_SECONDS)

    def set_key_in_each_shard(self, value: str) -> list[str]:
        """Writes new strings until each shard has received one, and returns one key of each shard."""
        keys: dict[int, str] = {}
        for number in range(PROBE_KEYS_MAX):
            key = f"string:{number}"
            before = self.metrics()["keys"]
            self.call("SET", key, value)
            after = self.metrics()["keys"]
            keys.update({shard: key for shard in range(self.shards) if after[shard] > before[shard]})
            if len(keys) == self.shards:
                return list(keys.values())
        raise RuntimeError(f"{PROBE_KEYS_MAX} keys reached only {len(keys)} shards")


def batches(commands: Iterable[Sequence[bytes]]) -> Iterator[bytearray]:
    batch = bytearray()
    for words in commands:
        batch += b"*%d\r\n" % len(words)
        batch += b"".join([b"$%d\r\n%b\r\n" % (len(word), word) for word in words])
        if len(batch) >= LOAD_BATCH_BYTES:
            yield batch
            batch = bytearray()
    yield batch


@contextmanager
def start_cluster(shards: int = SHARDS, node_flags: str = "") -> Iterator[Cluster]:
    with (
        tempfile.TemporaryDirectory(prefix="search-") as directory,
        closing(Cluster(Path(directory), shards)) as cluster,
    ):
        cluster.start_node(node_flags)
        cluster.initialize()
        cluster.start_proxy()
        cluster.wait_for_proxy()
        yield cluster
