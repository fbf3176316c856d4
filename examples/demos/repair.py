"""A node is lost and removed from shards.toml. The cluster rebuilds its replicas on the other nodes."""

import time
from typing import Any

from .cluster import Cluster, check, say
from .resp import Client

LOST = "n4"
REPLICAS = 3
FIRST_KEYS = 2000


def run(cluster: Cluster) -> None:
    client = cluster.start(nodes=4, shards=4)
    written: dict[str, str] = {}
    write(client, written, FIRST_KEYS)
    say(f"A client has written {len(written)} keys. These nodes hold the shards and the cluster's catalog:")
    show_replicas(cluster.wait_for("all replicas to run", lambda: healthy_groups(cluster)))

    say(f"\nKilling {LOST} with kill -9, and deleting its data.")
    cluster.kill(LOST)
    cluster.delete_data(LOST)
    groups = raft_groups(cluster.query("status"))
    check(any(LOST in nodes_of(group) for group in groups), f"{LOST} held no replica")
    show_replicas(groups)

    say(
        f"\nThe cluster would wait 10 minutes for {LOST} to return. Removing it from shards.toml starts the repair now."
    )
    cluster.remove_from_config(LOST)
    began = time.monotonic()

    def write_until_repaired() -> list[Any] | None:
        write(client, written, 10)
        return healthy_groups(cluster, without=LOST)

    groups = cluster.wait_for("the repair", write_until_repaired)
    say(f"The repair took {time.monotonic() - began:.1f} s.")
    say(f"Meanwhile the client wrote {len(written) - FIRST_KEYS} more keys, without an error.")
    show_replicas(groups)
    show_command(cluster, "autopilot", "log")

    # It fails unless all replicas of every shard are identical.
    show_command(cluster, "verify")
    check(client.call("MGET", *written) == list(written.values()), "a key is missing, or has a wrong value")
    say(f"\nThe client has read all {len(written)} keys back.")
    say(f"OK: every shard has {REPLICAS} identical replicas again, and no key was lost.")


def write(client: Client, written: dict[str, str], count: int) -> None:
    batch = {f"key:{number}": f"value {number}" for number in range(len(written), len(written) + count)}
    client.pipeline([("SET", key, value) for key, value in batch.items()])
    written.update(batch)


def raft_groups(status: Any) -> list[Any]:
    return [*status["shards"], status["catalog"]]


def nodes_of(group: Any) -> list[str]:
    return [replica["node"] for replica in group["replicas"]]


def healthy_groups(cluster: Cluster, without: str | None = None) -> list[Any] | None:
    """Returns the shards and the catalog if each has a leader and all its voters, none of them on `without`."""
    groups = raft_groups(cluster.query("status"))
    for group in groups:
        if group["leader"] is None or group["voters"] != REPLICAS or without in nodes_of(group):
            return None
        if [replica["alive"] for replica in group["replicas"]] != [True] * REPLICAS:
            return None
    return groups


def show_replicas(groups: list[Any]) -> None:
    for group in groups:
        nodes = [replica["node"] + ("" if replica["alive"] else " (down)") for replica in group["replicas"]]
        say(f"  {group['name']:<8} {', '.join(sorted(nodes))}")


def show_command(cluster: Cluster, *arguments: str) -> None:
    say(f"\n$ pontoon {' '.join(arguments)}")
    for line in cluster.command(*arguments).splitlines():
        say(f"  {line}")
