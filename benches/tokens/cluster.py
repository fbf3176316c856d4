"""Three nodes behind a proxy: their memory, and the node to kill."""

from collections import Counter

from harness import Cluster, shard
from service import SHARDS

NODES = ["n1", "n2", "n3"]


def start(cluster: Cluster) -> None:
    cluster.bootstrap(len(NODES), [shard(f"s{number}", NODES) for number in range(SHARDS)], "--threads", 1)
    cluster.start_proxy("--workers", 1)


def memory_bytes(cluster: Cluster, field: str) -> list[int]:
    """Returns a field of /proc/PID/status, such as VmRSS, for each node."""
    cluster.require_running()
    return [node.memory_bytes(field) for node in cluster.nodes.values()]


def kill_leader(cluster: Cluster) -> str:
    """Sends SIGKILL to the node that leads the most data, and describes that node."""
    shards = [each for each in cluster.json("status")["shards"] if each["slots"]]
    if not all(each["leader"] for each in shards):
        raise RuntimeError("a shard had no leader before the kill")
    led_bytes: Counter[str] = Counter()
    for each in shards:
        led_bytes[each["leader"]] += each["bytes"]
    [(victim, victim_bytes)] = led_bytes.most_common(1)
    # The caller records the time of the kill, so do not wait while the kernel frees the node's memory.
    cluster.nodes[victim].process.kill()
    led_shards = sum(each["leader"] == victim for each in shards)
    share = victim_bytes / led_bytes.total()
    return f"{victim}, which led {led_shards} of {len(shards)} shards and {share:.0%} of the data"
