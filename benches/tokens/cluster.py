"""Three nodes behind a proxy: their memory, and the node to kill."""

import sys
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from service import SHARDS

sys.path.append(str(Path(__file__).resolve().parents[1] / "cluster" / "scenarios"))

from local_cluster import PROGRAM, LocalCluster, local_cluster

PONTOON: str = PROGRAM
NODES = 3


class Cluster:
    def __init__(self, local: LocalCluster) -> None:
        self.port: int = local.port
        self._local = local

    def memory_bytes(self, field: str) -> list[int]:
        """Returns a field of /proc/PID/status, such as VmRSS, for each node."""
        values = []
        for name, process in self._local.nodes.items():
            if process.poll() is not None:
                raise RuntimeError(f"node {name} exited with code {process.returncode}")
            lines = Path(f"/proc/{process.pid}/status").read_text(encoding="utf-8").splitlines()
            values += [int(line.split()[1]) * 1024 for line in lines if line.startswith(f"{field}:")]
        return values

    def kill_leader(self) -> str:
        """Sends SIGKILL to the node that leads the most data, and describes that node."""
        shards = [shard for shard in self._local.ask("status")["shards"] if shard["slots"]]
        if not all(shard["leader"] for shard in shards):
            raise RuntimeError("a shard had no leader before the kill")
        led_bytes: Counter[str] = Counter()
        for shard in shards:
            led_bytes[shard["leader"]] += shard["bytes"]
        [(victim, victim_bytes)] = led_bytes.most_common(1)
        self._local.nodes[victim].kill()
        led_shards = sum(shard["leader"] == victim for shard in shards)
        share = victim_bytes / led_bytes.total()
        return f"{victim}, which led {led_shards} of {len(shards)} shards and {share:.0%} of the data"


@contextmanager
def start_cluster() -> Iterator[Cluster]:
    tables = "".join(f'[[shard]]\nname = "s{number}"\nnodes = ["n1", "n2", "n3"]\n' for number in range(SHARDS))
    with local_cluster(NODES, tables, "--threads", "1") as local:
        yield Cluster(local)
