"""The cluster balances the leaders of its shards over hosts, and does so again after a host has restarted."""

import time

from .cluster import Cluster, check, host_of, say

NODES = ["n1", "n2", "n3"]
SHARDS = 12

# The shards that each node leads.
Leaders = dict[str, list[str]]


def run(cluster: Cluster) -> None:
    client = cluster.start(nodes=len(NODES), shards=SHARDS)
    say("In shards.toml, each node has its own host. The cluster gives each host an equal share of the leaders:")
    show(wait_for_balance(cluster, NODES))

    *survivors, restarted = NODES
    host = host_of(restarted)
    say(f"\nHost {host} fails: killing {restarted} with kill -9.")
    cluster.kill(restarted)
    before = wait_for_balance(cluster, survivors)
    say("Its shards have elected new leaders, and the other hosts share them evenly:")
    show(before)

    say(f"\nHost {host} restarts. Raft alone would leave it without leaders, so the cluster transfers some to it.")
    cluster.start_node(restarted)
    began = time.monotonic()
    writes = 0

    def write_until_balanced() -> Leaders | None:
        nonlocal writes
        client.pipeline([("SET", f"key:{writes + number}", "value") for number in range(SHARDS)])
        writes += SHARDS
        return balanced_leaders(cluster, NODES)

    after = cluster.wait_for("the leaders to be balanced again", write_until_balanced)
    moved = sum(len(set(after[node]) - set(before[node])) for node in NODES)
    say(f"After {time.monotonic() - began:.1f} s, {moved} shards have another leader:")
    show(after)
    check(client.call("DBSIZE") == writes, "a write was lost")
    say(f"Meanwhile a client wrote {writes} keys, without an error.")
    say(f"\nOK: each of the {len(NODES)} hosts leads {SHARDS // len(NODES)} of the {SHARDS} shards.")


def balanced_leaders(cluster: Cluster, live_nodes: list[str]) -> Leaders | None:
    """Returns the leaders if each live node has exactly its share."""
    shards = cluster.query("status")["shards"]
    leaders = {node: [shard["name"] for shard in shards if shard["leader"] == node] for node in NODES}
    share = SHARDS // len(live_nodes)
    return leaders if all(len(leaders[node]) == share for node in live_nodes) else None


def wait_for_balance(cluster: Cluster, live_nodes: list[str]) -> Leaders:
    what = f"the leaders to be balanced over {', '.join(live_nodes)}"
    return cluster.wait_for(what, lambda: balanced_leaders(cluster, live_nodes))


def show(leaders: Leaders) -> None:
    for node, shards in leaders.items():
        say(f"  {host_of(node)} leads {len(shards)}  {' '.join(shards)}".rstrip())
