"""Counts that the kernel keeps. Bytes are TCP payload, and a message is a TCP segment with payload."""

import contextlib
import re
import subprocess
import time
from collections import Counter
from pathlib import Path

# IPv4, and TCP with timestamps.
HEADER_BYTES = 52
# A link rests after 5 s without a request.
REST_SECONDS = 7
WINDOW_ATTEMPTS = 4


def proc(server):
    return Path(f"/proc/{server.process.pid}")


def status_field(folder, name):
    fields = dict(line.split(":", 1) for line in (folder / "status").read_text().splitlines())
    return int(fields[name].split()[0])


def wakeups_by_thread(servers):
    counts = Counter()
    for server in servers:
        for thread in (proc(server) / "task").iterdir():
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                counts[thread.name] = status_field(thread, "voluntary_ctxt_switches")
    return counts


def all_traffic():
    """The totals of the network namespace, which include connections that have closed."""
    rows = [line.split() for name in ["snmp", "netstat"] for line in Path("/proc/net", name).read_text().splitlines()]
    groups = {names[0]: dict(zip(names, row, strict=True)) for names, row in zip(rows[::2], rows[1::2], strict=True)}
    headers = HEADER_BYTES * int(groups["Ip:"]["OutRequests"])
    payload = int(groups["IpExt:"]["OutOctets"]) - headers
    return Counter(bytes=payload, messages=int(groups["TcpExt:"]["TCPOrigDataSent"]))


def links(cluster):
    """The totals of each connection from a proxy to a node, in both directions."""
    pids = {proxy.process.pid for proxy in cluster.proxies}
    ports = {node.port for node in cluster.nodes.values()}
    command = ["ss", "--tcp", "--info", "--numeric", "--processes", "--no-header", "--oneline"]
    found = {}
    for line in subprocess.check_output(command, text=True).splitlines():
        local, peer = line.split()[3:5]
        info = Counter({name: int(value) for name, value in re.findall(r"([a-z_]+)[:=](\d+)", line)})
        if info["pid"] in pids and int(peer.rpartition(":")[2]) in ports:
            found[local, peer] = Counter(
                bytes=info["bytes_sent"] + info["bytes_received"],
                messages=info["data_segs_out"] + info["data_segs_in"],
            )
    return found


class Sample:
    def __init__(self, cluster):
        self.links = links(cluster)
        self.traffic = all_traffic()
        self.time = time.monotonic()
        self.node_wakeups = wakeups_by_thread(cluster.nodes.values())
        self.proxy_wakeups = wakeups_by_thread(cluster.proxies)


class Rates:
    """Means per second between two samples: for one link, one node or one proxy."""

    def __init__(self, cluster, first, last):
        seconds = last.time - first.time
        nodes = len(cluster.nodes)
        proxies = len(cluster.proxies)
        on_links = sum(last.links.values(), Counter()) - sum(first.links.values(), Counter())
        between_nodes = last.traffic - first.traffic - on_links
        self.link_bytes = on_links["bytes"] / seconds / nodes / proxies
        self.link_messages = on_links["messages"] / seconds / nodes / proxies
        self.peer_bytes = between_nodes["bytes"] / seconds / nodes
        self.peer_messages = between_nodes["messages"] / seconds / nodes
        self.node_wakeups = (last.node_wakeups - first.node_wakeups).total() / seconds / nodes
        self.proxy_wakeups = (last.proxy_wakeups - first.proxy_wakeups).total() / seconds / proxies


def measure(cluster, seconds, each_second=lambda: None):
    """Lets unused links rest, and then counts. Retries if a link broke, because its counts end with its socket."""

    def spend(length):
        for _ in range(length):
            each_second()
            time.sleep(1)

    for _ in range(WINDOW_ATTEMPTS):
        spend(REST_SECONDS)
        first = Sample(cluster)
        spend(seconds)
        last = Sample(cluster)
        if first.links and first.links.keys() == last.links.keys():
            return Rates(cluster, first, last)
        print("  the proxies' links changed, measuring again")
    raise RuntimeError("the proxies keep reconnecting: check their logs, and the machine's load")
