"""Repeats a round of churn with new names. Two rounds may fill caches and pools; the third must leave nothing behind."""

import contextlib
import signal
import time

from counters import measure, proc
from harness import encode, shard

CONNECTIONS = 20_000
PROXIES = 20
# More than the 10,000 that the cache holds.
SCRIPTS = 12_000
CHANNELS = 100_000
BATCH = 200
# Few, because shards remember each blocked client's session for 120 s, which is longer than a round.
BLOCKED_PER_BATCH = 2
# With the default sizes, the log would still be growing towards its limits in the third round.
NODE_FLAGS = ["--log-window-bytes", "65536", "--snapshot-entries", "2000"]

# Allowed growth in the third round. Memory varies by about 1 MiB. 2 MiB is 100 bytes a connection, or 20 a channel.
MARGINS = {"allocated KiB": 2048, "resident KiB": 3072, "open files": 0, "metric series": 0}

SHARDS = [shard(name, ["n1", "n2", "n3"], weight=4) for name in "ab"]


def batches(prefix, count):
    for first in range(0, count, BATCH):
        yield [f"{prefix}:{number:020}" for number in range(first, first + BATCH)]


def churn_connections(proxy, prefix):
    """Each client disconnects while it tracks a key, and some while they are blocked."""
    for names in batches(prefix, CONNECTIONS):
        with contextlib.ExitStack() as stack:
            clients = [stack.enter_context(proxy.connect()) for _ in names]
            for client, name in zip(clients, names, strict=True):
                client.send(encode(f"CLIENT SETNAME {name}", "CLIENT TRACKING ON", "GET tracked"))
            for client, name in zip(clients[:BLOCKED_PER_BATCH], names, strict=False):
                client.send(encode(f"BLPOP {name} 0"))
            for client in clients:
                client.receive(3)


def churn_proxies(cluster, prefix):
    for number in range(PROXIES):
        proxy = cluster.add_proxy(f"{prefix}-p{number}")
        with proxy.connect() as client:
            client.pipeline(["INCR proxies", f"SUBSCRIBE {proxy.name}"])
            proxy.process.send_signal(signal.SIGKILL if number % 2 else signal.SIGTERM)
        proxy.wait()


def churn_scripts(proxy, prefix):
    with proxy.connect() as client:
        for names in batches(prefix, SCRIPTS):
            client.pipeline([("EVAL", f"return redis.call('DEL', KEYS[1]) -- {name}", "1", name) for name in names])


def churn_channels(proxy, prefix):
    """Half of the channels are unsubscribed, and the others end with their connection."""
    for names in batches(prefix, CHANNELS):
        with proxy.connect() as client:
            for command in [("SUBSCRIBE", *names), ("PSUBSCRIBE", f"{names[0]}*"), ("UNSUBSCRIBE", *names[::2])]:
                client.send(encode(command))
                client.receive(len(command) - 1)


def churn_topology(cluster, prefix):
    node = cluster.add_node(f"{prefix}-node")
    cluster.edit(SHARDS)
    cluster.start_node(node.name)
    cluster.wait_until_settled()
    cluster.edit([*SHARDS, shard(f"{prefix}-shard", [node.name, "n1", "n2"], weight=1)])
    cluster.wait_until_settled()
    with cluster.proxies[0].connect() as client:
        client.pipeline([("INCR", f"key{number}") for number in range(BATCH)])
    cluster.edit(SHARDS)
    cluster.wait_until_settled()
    del cluster.nodes[node.name]
    # The node exits when the cluster has accepted its removal.
    cluster.write_config(SHARDS)
    node.wait()


def usage(cluster):
    counts = {}
    for server in cluster.servers:
        counts[server.name, "open files"] = len(list((proc(server) / "fd").iterdir()))
        counts[server.name, "resident KiB"] = server.memory_bytes() / 1024
        counts[server.name, "metric series"] = len(server.series())
        if server.name in cluster.nodes:
            counts[server.name, "allocated KiB"] = server.metric("pontoon_node_memory_allocated_bytes") / 1024
    return counts


def lasting_usage(cluster):
    """The lowest of several samples, which leaves out short-lived connections and buffers."""
    samples = []
    for _ in range(10):
        samples.append(usage(cluster))
        time.sleep(0.4)
    return {key: min(sample[key] for sample in samples) for key in samples[0]}


def compare_rounds(new_cluster, limits):
    with new_cluster() as cluster:
        cluster.bootstrap(3, SHARDS, *NODE_FLAGS)
        proxy = cluster.add_proxy("proxy")
        new = measure(cluster, 5)
        usages = []
        for prefix in ["round1", "round2", "round3"]:
            print(f"  {prefix}")
            churn_proxies(cluster, prefix)
            churn_connections(proxy, prefix)
            churn_scripts(proxy, prefix)
            churn_channels(proxy, prefix)
            churn_topology(cluster, prefix)
            old = measure(cluster, 5)
            usages.append(lasting_usage(cluster))
        stale = [series for series in proxy.series() if 'node="round' in series or 'shard="round' in series]

    _, second, third = usages
    for (name, resource), count in third.items():
        limits.growth(f"{resource} of {name} in round 3", second[name, resource], count, margin=MARGINS[resource])
    limits.at_most("the proxy's series of removed nodes and shards", len(stale), 0)
    limits.growth("wake-ups/s of the idle proxy", new.proxy_wakeups, old.proxy_wakeups, factor=1.5)
