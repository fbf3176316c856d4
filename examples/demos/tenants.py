"""A cache, a job queue and sessions share one cluster. The cache is flooded, and only the cache loses keys."""

from typing import Any

from .cluster import Cluster, Failure, check, say
from .resp import Client, ReplyError

DATABASES = {"cache": 0, "jobs": 1, "sessions": 2}
LIMIT_MIB = 8
MEMORY = [
    "[memory]",
    f'limit = "{LIMIT_MIB}mb"',
    'policy = "allkeys-lru"',
    f"evict = [{DATABASES['cache']}]",
    f'quota = {{ {DATABASES["jobs"]} = "1mb" }}',
]
JOBS = {f"job:{number}": f"send mail {number}".ljust(200, ".") for number in range(500)}
SESSIONS = {f"session:{number}": f"user {number}".ljust(200, ".") for number in range(500)}
SESSION_SECONDS = 86_400
PAGE = "x" * 4096
FLOOD_FACTOR = 4
PAGES = FLOOD_FACTOR * LIMIT_MIB * 2**20 // len(PAGE)
BATCH_PAGES = 64


def run(cluster: Cluster) -> None:
    cluster.start(nodes=3, shards=2, settings=MEMORY)
    say("Its shards.toml lets only the cache lose keys, and caps the queue:")
    for line in MEMORY:
        say(f"  {line}")

    say("\nEach application gets a user that is confined to one database:")
    cache = add_user(cluster, "cache")
    jobs = add_user(cluster, "jobs")
    sessions = add_user(cluster, "sessions")

    # These are the least recently used keys from now on, so the policy alone would evict them first.
    jobs.pipeline([("SET", key, value) for key, value in JOBS.items()])
    jobs.call("RPUSH", "queue", *JOBS)
    sessions.pipeline([("SET", key, value, "EX", SESSION_SECONDS) for key, value in SESSIONS.items()])
    say(f"\nThe applications store {len(JOBS)} jobs and {len(SESSIONS)} sessions.")

    flood(cluster, cache)
    audit(jobs, sessions)
    show_databases(cluster)
    select_the_queue(cache)
    say("\nOK: the cache got no error and cannot select the queue's database, and every job and session survived.")


def add_user(cluster: Cluster, name: str) -> Client:
    """Returns a connection of the new user, which has selected its database."""
    arguments = ["user", "add", name, "--db", str(DATABASES[name])]
    say(f"  $ pontoon {' '.join(arguments)}")
    password = cluster.command(*arguments).strip()

    def log_in() -> Client | None:
        client = cluster.connect()
        try:
            client.call("AUTH", name, password)
        except ReplyError:
            return None
        return client

    client = cluster.wait_for(f"the proxy to accept the user {name}", log_in)
    client.call("SELECT", DATABASES[name])
    return client


def flood(cluster: Cluster, cache: Client) -> None:
    say(f"The cache writes {PAGES} pages of {len(PAGE) // 1024} KiB, which is {FLOOD_FACTOR} times the limit.")
    shard = cluster.wait_for("the queue's shard to report it", lambda: queue_shard(cluster))
    write_pages(cache, range(PAGES // 2))
    leader = cluster.wait_for(f"a leader of {shard}", lambda: leader_of(cluster, shard))
    say(f"  Halfway through, killing {leader}, the leader of the queue's shard {shard}, with kill -9.")
    cluster.kill(leader)
    write_pages(cache, range(PAGES // 2, PAGES))
    kept = cache.call("DBSIZE")
    check(0 < kept * len(PAGE) < 2 * LIMIT_MIB * 2**20, f"the cache holds {kept} pages, which does not match the limit")
    say(f"  All {PAGES} writes succeeded. The cache holds {kept} pages, and the others were evicted.")


def write_pages(cache: Client, numbers: range) -> None:
    for start in range(0, len(numbers), BATCH_PAGES):
        try:
            cache.pipeline([("SET", f"page:{number}", PAGE) for number in numbers[start : start + BATCH_PAGES]])
        except ReplyError as error:
            raise Failure(f"the cache got an error: {error}") from None


def queue_shard(cluster: Cluster) -> str | None:
    databases = cluster.query("status")["databases"]
    return next((each["shard"] for each in databases if each["number"] == DATABASES["jobs"]), None)


def leader_of(cluster: Cluster, shard: str) -> str | None:
    return next(each["leader"] for each in cluster.query("status")["shards"] if each["name"] == shard)


def audit(jobs: Client, sessions: Client) -> None:
    say()
    for kind, client, written in (("jobs", jobs, JOBS), ("sessions", sessions, SESSIONS)):
        stored = client.call("MGET", *written)
        intact = sum(found == value for found, value in zip(stored, written.values(), strict=True))
        check(intact == len(written), f"only {intact} of {len(written)} {kind} survived")
        say(f"{intact} of {len(written)} {kind} are intact.")
    check(jobs.call("LRANGE", "queue", 0, -1) == list(JOBS), "the queue lost jobs, or changed their order")
    jobs.call("SET", "job:new", "send one more mail")
    sessions.call("SET", "session:new", "one more user", "EX", SESSION_SECONDS)
    say("Both applications can still write.")


def show_databases(cluster: Cluster) -> None:
    def all_databases() -> list[Any] | None:
        databases = cluster.query("status")["databases"]
        return databases if [each["number"] for each in databases] == list(DATABASES.values()) else None

    say("\n`pontoon status` reports the size of each database:")
    for name, database in zip(DATABASES, cluster.wait_for("the databases' sizes", all_databases), strict=True):
        line = f"  {database['number']} {name:<8} {database['keys']:>5} keys {database['bytes'] // 1024:>5} KiB"
        quota_bytes = database.get("quota_bytes")
        say(f"{line} of a quota of {quota_bytes // 1024} KiB" if quota_bytes else line)


def select_the_queue(cache: Client) -> None:
    say(f"\nThe user cache sends SELECT {DATABASES['jobs']}:")
    try:
        cache.call("SELECT", DATABASES["jobs"])
    except ReplyError as error:
        check(str(error).startswith("NOPERM"), f"SELECT failed with another error than NOPERM: {error}")
        say(f"  {error}")
    else:
        raise Failure("the cache's user selected the queue's database")
