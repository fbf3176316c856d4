"""Compares a small cluster with a large one. The costs of one node and of one link must stay the same."""

import dataclasses

from counters import Rates, all_traffic, measure
from harness import table

NODE_COUNTS = (6, 24)
PROXY_COUNTS = (2, 16)
# A multiple of the periods of the planners (5 s) and of an idle shard's log entries (20 s).
WINDOW_SECONDS = 20
# For counts that should not change. One that follows the cluster's size would grow by a factor of 4 or 8.
NOISE_FACTOR = 1.5
# A node's six replicas have up to 12 peers, but only 5 in the small cluster.
PEERS_FACTOR = 2
# The target is 600 KB for 48 nodes.
STATUS_BYTES_PER_NODE = 600_000 / 48
IDLE_LINK_BYTES = 300
# The target is zero.
PEER_BYTES_PER_PROXY = 10


@dataclasses.dataclass
class Costs:
    idle: Rates
    one_key: Rates
    status_bytes: float


def status_bytes(cluster):
    before = all_traffic()
    cluster.cli("status")
    return (all_traffic() - before)["bytes"]


def measure_nodes(new_cluster, count):
    with new_cluster() as cluster:
        cluster.bootstrap(count, [table("placement", shards=2 * count, replicas=3)])
        proxy = cluster.add_proxy("p1")
        with proxy.connect() as client:
            one_key = measure(cluster, 5, lambda: client.call("GET", "key"))
        idle = measure(cluster, WINDOW_SECONDS)
        # Background traffic only adds to a count, so the lowest is the most exact.
        return Costs(idle, one_key, min(status_bytes(cluster) for _ in range(5)) / count)


def compare_links(limits, small, large):
    limits.at_most("bytes/s on an idle link", large.link_bytes, IDLE_LINK_BYTES)
    limits.growth("bytes/s on an idle link", small.link_bytes, large.link_bytes, NOISE_FACTOR)
    limits.growth("messages/s on an idle link", small.link_messages, large.link_messages, NOISE_FACTOR)


def compare_nodes(new_cluster, limits):
    small, large = [measure_nodes(new_cluster, count) for count in NODE_COUNTS]
    limits.at_most("bytes of one status, per node", large.status_bytes, STATUS_BYTES_PER_NODE)
    limits.growth("bytes of one status, per node", small.status_bytes, large.status_bytes, NOISE_FACTOR)
    compare_links(limits, small.idle, large.idle)
    # One link of 24 carries the reads. The others must rest.
    what = "messages/s on a link once a client reads one key"
    limits.growth(what, large.idle.link_messages, large.one_key.link_messages, NOISE_FACTOR)

    small, large = small.idle, large.idle
    limits.growth("bytes/s from a node to its peers", small.peer_bytes, large.peer_bytes, NOISE_FACTOR)
    limits.growth("messages/s from a node to its peers", small.peer_messages, large.peer_messages, PEERS_FACTOR)
    limits.growth("wake-ups/s of a node", small.node_wakeups, large.node_wakeups, PEERS_FACTOR)
    # Each reply on an additional link may wake the proxy, and half of a link's messages are replies.
    replies = (NODE_COUNTS[1] - NODE_COUNTS[0]) * small.link_messages / 2
    limits.growth("wake-ups/s of a proxy", small.proxy_wakeups, large.proxy_wakeups, NOISE_FACTOR, replies)


def measure_proxies(cluster, count):
    while len(cluster.proxies) < count:
        cluster.add_proxy(f"p{len(cluster.proxies) + 1}")
    return measure(cluster, WINDOW_SECONDS)


def compare_proxies(new_cluster, limits):
    with new_cluster() as cluster:
        # The planners run only with [placement]. More shards would only add noise between the nodes.
        cluster.bootstrap(6, [table("placement", shards=2, replicas=3)])
        small, large = [measure_proxies(cluster, count) for count in PROXY_COUNTS]
    added = PROXY_COUNTS[1] - PROXY_COUNTS[0]
    compare_links(limits, small, large)
    per_proxy = (large.peer_bytes - small.peer_bytes) / added
    limits.at_most("bytes/s from a node to its peers, per added proxy", per_proxy, PEER_BYTES_PER_PROXY)
    limits.growth("messages/s from a node to its peers", small.peer_messages, large.peer_messages, NOISE_FACTOR)
    limits.growth("wake-ups/s of a proxy", small.proxy_wakeups, large.proxy_wakeups, NOISE_FACTOR)
    # Each request on an additional link may wake the node.
    requests = added * small.link_messages / 2
    limits.growth("wake-ups/s of a node", small.node_wakeups, large.node_wakeups, NOISE_FACTOR, requests)
