#!/usr/bin/env python3
"""A token service. Each user's access token is a task with a deadline, and any free worker renews it before then.

    tokens.py login alice    a front end stores a token
    tokens.py get alice      a front end reads it
    tokens.py refresh        any number of refreshers
"""
import os, secrets, sys, time
import redis

QUEUE = "tokens#16"  # a partitioned queue: CRC32 of the user picks one of 16 parts, which spread over the shards
LIFETIME_MS = int(os.getenv("LIFETIME_MS", 3_600_000))
do = redis.Redis.from_url(os.getenv("REDIS_URL", "redis://127.0.0.1"), decode_responses=True).execute_command


def ask_provider(old=None):
    """Stands in for the call to an OAuth provider. Returns an access token, and its expiry time."""
    return secrets.token_hex(16), int(time.time() * 1000) + LIFETIME_MS


def login(user):
    access, deadline = ask_provider()
    # If a refresher is working on this user right now, its result is dropped, because it is based on the old token.
    do("TASK.PUT", QUEUE, access, "ID", user, "DEADLINE", deadline)
    print(access)


def refresh():
    do("TASK.SET", QUEUE, "LEAD", LIFETIME_MS // 4)  # renew in the last quarter of a token's life
    while True:
        # With ATTACHED, the proxy frees these tasks as soon as this process dies. The lease covers a dead proxy.
        for queue, user, token, old, tries, due in do("TASK.TAKE", QUEUE, "COUNT", 10, "BLOCK", 0, "ATTACHED", "yes"):
            try:
                access, deadline = ask_provider(old)
            except OSError:
                do("TASK.FAIL", queue, user, token)
                continue
            if do("TASK.RELEASE", queue, user, token, "DEADLINE", deadline, "DATA", access):
                print(user, old, access, flush=True)


match sys.argv[1:]:
    case ["login", user]: login(user)
    case ["get", user]: print(do("TASK.GET", QUEUE, user)[0] or sys.exit(f"{user} has no token"))
    case ["refresh"]: refresh()
    case _: sys.exit(__doc__)
