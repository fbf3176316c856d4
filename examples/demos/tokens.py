"""A token service on Raft shards. Each token is a task with a deadline, which refresher.py renews."""

import json
import re
import zlib
from collections import Counter
from dataclasses import dataclass

from .cluster import Cluster, check, say
from .refresher import LEASE_MS, LIFETIME_MS, PARTS, QUEUE, expiry_ms, new_token, now_ms
from .resp import Client

SLOTS = 16_384
USERS = ["alice", *(f"user{number}" for number in range(1, 60))]
REFRESHERS = ["worker2", "worker3"]
LEAD_MS = 12_000


@dataclass
class Renewal:
    worker: str
    user: str
    old: str
    new: str
    at_ms: int


def run(cluster: Cluster) -> None:
    client = cluster.start(nodes=3, shards=4)
    key = show_routing(cluster, "alice")
    first_tokens = log_in(client)
    read_from_replicas(cluster, client, key, first_tokens["alice"])
    kill_a_worker(cluster)
    kill_a_leader(cluster, key)

    say("Waiting until all the original tokens are past their expiry time.")
    last_expiry_ms = max(expiry_ms(token) for token in first_tokens.values())
    cluster.wait_for("the original tokens' expiry time", lambda: now_ms() > last_expiry_ms)
    for name in REFRESHERS:
        cluster.terminate(name)
    audit(client, first_tokens, renewals(cluster))


def show_routing(cluster: Cluster, user: str) -> str:
    """Returns the key that holds the user's token."""
    say(f"\nThe tokens go into the queue {QUEUE}, which has {PARTS} parts. The proxy routes by CRC32:")
    part = zlib.crc32(user.encode()) % PARTS
    key = f"{QUEUE}:{part}"
    slot = zlib.crc32(key.encode()) % SLOTS
    place = cluster.query("where", key)
    check(place["slot"] == slot, f"CRC32 gives slot {slot} for {key}, but `pontoon where` reports {place['slot']}")
    say(f'  crc32("{user}") % {PARTS} = {part}, so the token of {user} is in the key {key}.')
    say(f'  crc32("{key}") % {SLOTS} = {slot}, and that slot belongs to shard {place["shard"]}.')
    parts = Counter(cluster.query("where", f"{QUEUE}:{number}")["shard"] for number in range(PARTS))
    check(len(parts) > 1, "all parts of the queue are in one shard")
    say("  Parts per shard: " + ", ".join(f"{shard} has {count}" for shard, count in sorted(parts.items())) + ".")
    return key


def log_in(client: Client) -> dict[str, str]:
    client.call("TASK.SET", QUEUE, "LEAD", LEAD_MS)
    tokens = {user: new_token() for user in USERS}
    client.pipeline(
        [("TASK.PUT", QUEUE, token, "ID", user, "DEADLINE", expiry_ms(token)) for user, token in tokens.items()]
    )
    say(f"\n{len(USERS)} users log in.")
    say(f"A token lasts {LIFETIME_MS // 1000} s, and is due for renewal {LEAD_MS // 1000} s before it expires.")
    return tokens


def read_from_replicas(cluster: Cluster, client: Client, key: str, token: str) -> None:
    client.call("CLIENT", "READS", "session")

    def read_until_a_follower_answers() -> str | None:
        for _ in range(30):
            check(client.call("TASK.GET", QUEUE, "alice") == [token], "a read did not return the token of alice")
        place = cluster.query("where", key)
        pattern = rf'pontoon_proxy_replica_reads_total{{shard="{place["shard"]}",node="(\w+)"}} ([1-9]\d*)'
        reads = dict(re.findall(pattern, cluster.proxy_metrics()))
        if place["leader"] is None or not reads.keys() - {place["leader"]}:
            return None
        roles = {node: "leader" if node == place["leader"] else "follower" for node in reads}
        return ", ".join(f"{node} ({roles[node]}) {count}" for node, count in sorted(reads.items()))

    served = cluster.wait_for("a follower to serve a read", read_until_a_follower_answers)
    say("A front end reads the token of alice. With CLIENT READS session, any replica that has the write may answer.")
    say(f"  Reads served: {served}.")
    client.call("CLIENT", "READS", "strong")


def kill_a_worker(cluster: Cluster) -> None:
    cluster.start_worker("worker1", "refresher", "--hang")
    [user] = cluster.wait_for("worker1 to take a token", lambda: cluster.output("worker1"))
    say(f"\nworker1 takes the token of {user} with ATTACHED and a lease of {LEASE_MS // 1000} s, and hangs.")
    for name in REFRESHERS:
        cluster.start_worker(name, "refresher")
    others = set(USERS) - {user}
    cluster.wait_for("the other tokens to be renewed", lambda: others <= renewed_users(cluster))
    check(user not in renewed_users(cluster), f"the token of {user} was renewed while worker1 held it")
    say(f"{' and '.join(REFRESHERS)} renew the other {len(others)} tokens.")

    say("Killing worker1 with kill -9.")
    killed_ms = now_ms()
    cluster.kill("worker1")
    freed = cluster.wait_for(
        "its token to be renewed", lambda: [each for each in renewals(cluster) if each.user == user]
    )
    delay_ms = freed[0].at_ms - killed_ms
    check(delay_ms < LEASE_MS / 2, f"the token of {user} stayed taken for {delay_ms} ms after its worker died")
    say(f"  The proxy freed its task, and {freed[0].worker} renewed the token of {user} after {delay_ms} ms.")


def kill_a_leader(cluster: Cluster, key: str) -> None:
    shard = cluster.query("where", key)["shard"]
    leader = cluster.wait_for(f"a leader of {shard}", lambda: cluster.query("where", key)["leader"])
    say(f"\nKilling {leader}, the leader of shard {shard}, with kill -9.")
    cluster.kill(leader)
    killed_ms = now_ms()

    def new_leader() -> str | None:
        node = cluster.query("where", key)["leader"]
        return None if node == leader else node

    say(f"  {cluster.wait_for(f'a new leader of {shard}', new_leader)} now leads {shard}.")
    cluster.wait_for("every token to be renewed", lambda: renewed_users(cluster, killed_ms) == set(USERS))
    say(f"  The workers kept their connections, and have renewed all {len(USERS)} tokens again.")


def audit(client: Client, first_tokens: dict[str, str], history: list[Renewal]) -> None:
    """Follows each user's tokens from the login to the one that is stored now."""
    current = dict(first_tokens)
    for renewal in history:
        check(renewal.old == current[renewal.user], f"a token of {renewal.user} was lost, or renewed twice")
        check(renewal.at_ms < expiry_ms(renewal.old), f"a token of {renewal.user} expired before its renewal")
        current[renewal.user] = renewal.new
    stored = client.call("TASK.GET", QUEUE, *USERS)
    for user, token in zip(USERS, stored, strict=True):
        check(token == current[user], f"the last renewal for {user} was lost")
        check(now_ms() < expiry_ms(token), f"the token of {user} has expired")
    margin_ms = min(expiry_ms(renewal.old) - renewal.at_ms for renewal in history)
    say(f"\nThe workers made {len(history)} renewals.")
    say(f"Every token had at least {margin_ms // 1000} s left when it was renewed.")
    say("OK: no token expired, and no renewal was lost.")


def renewals(cluster: Cluster) -> list[Renewal]:
    """Returns the renewals so far, in the order in which their tokens were issued."""
    found = [Renewal(name, **json.loads(line)) for name in REFRESHERS for line in cluster.output(name)]
    return sorted(found, key=lambda renewal: expiry_ms(renewal.new))


def renewed_users(cluster: Cluster, since_ms: int = 0) -> set[str]:
    return {renewal.user for renewal in renewals(cluster) if expiry_ms(renewal.new) - LIFETIME_MS > since_ms}
