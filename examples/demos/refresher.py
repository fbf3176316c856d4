"""A worker of the tokens demo. It renews tokens until SIGTERM, and prints each renewal as a line of JSON.

usage: python3 -m demos.refresher PORT [--hang]

With --hang, it takes one token, prints its user, and never finishes.
"""

import json
import secrets
import signal
import sys
import threading
import time

from .resp import Client

# A partitioned queue: its 16 parts are separate keys, so they spread over the shards.
PARTS = 16
QUEUE = f"tokens#{PARTS}"
LIFETIME_MS = 15_000
# ATTACHED frees the tasks of a dead worker, so the lease only has to cover a dead proxy or a worker that hangs.
LEASE_MS = 60_000


def now_ms() -> int:
    return time.time_ns() // 1_000_000


def new_token() -> str:
    """Stands in for the call to an OAuth provider. A token ends with its expiry time."""
    return f"{secrets.token_hex(8)}.{now_ms() + LIFETIME_MS}"


def expiry_ms(token: str) -> int:
    return int(token.partition(".")[2])


def refresh(client: Client) -> None:
    stop = threading.Event()
    signal.signal(signal.SIGTERM, lambda *_: stop.set())
    while not stop.is_set():
        tasks = client.call("TASK.TAKE", QUEUE, "COUNT", 10, "LEASE", LEASE_MS, "BLOCK", 500, "ATTACHED", "yes")
        for queue, user, fencing_token, old, _tries, _due in tasks:
            new = new_token()
            if client.call("TASK.RELEASE", queue, user, fencing_token, "DEADLINE", expiry_ms(new), "DATA", new):
                print(json.dumps({"user": user, "old": old, "new": new, "at_ms": now_ms()}), flush=True)


def hang(client: Client) -> None:
    [task] = client.call("TASK.TAKE", QUEUE, "LEASE", LEASE_MS, "BLOCK", 0, "ATTACHED", "yes")
    _queue, user, *_ = task
    print(user, flush=True)
    signal.pause()


if __name__ == "__main__":
    work = hang if "--hang" in sys.argv else refresh
    work(Client(int(sys.argv[1])))
