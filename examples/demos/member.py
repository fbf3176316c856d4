"""A worker of the workers demo. It is a member of a group, and runs the periodic tasks of its shares until SIGTERM.

usage: python3 -m demos.member PORT NAME
"""

import signal
import sys
import threading
import time

from .resp import Client, Command

GROUP = "workers"
# A hash with the last second for which each task has run. It tells a task's next owner where to resume.
PROGRESS = "{tasks}:progress"
# A list with one "TASK SECOND WORKER DELAY" per run. Appending to it stands in for the work.
RUNS = "{tasks}:runs"
BEAT_SECONDS = 0.1
LEASE_MS = 4000
# A member must stop this long before its lease could end, so that it never overlaps with its successor.
SAFETY_MS = 2000


def work(client: Client, name: str) -> None:
    stop = threading.Event()
    signal.signal(signal.SIGTERM, lambda *_: stop.set())
    # A member that has lost its lease joins again.
    while not stop.is_set():
        token = client.call("GROUP.JOIN", GROUP, name, LEASE_MS, "BLOCK", 0)
        seen = 0
        while not stop.is_set():
            safe_until = time.monotonic() + (LEASE_MS - SAFETY_MS) / 1000
            # SEEN confirms that this member has stopped the shares that the previous reply omitted.
            reply = client.call("GROUP.BEAT", GROUP, name, token, LEASE_MS, "SEEN", seen)
            if reply is None:
                break
            seen, shares = reply
            if shares:
                run_due_tasks(client, name, shares, safe_until)
            time.sleep(BEAT_SECONDS)
        client.call("GROUP.LEAVE", GROUP, name, token)


def run_due_tasks(client: Client, name: str, tasks: list[int], safe_until: float) -> None:
    """Runs each task once for every second since its last run. Only the group prevents double runs."""
    progress = client.call("HMGET", PROGRESS, *tasks)
    now = time.time()
    commands: list[Command] = []
    for task, last in zip(tasks, progress, strict=True):
        first = int(now) if last is None else int(last) + 1
        for second in range(first, int(now) + 1):
            commands.append(("RPUSH", RUNS, f"{task} {second} {name} {now - second:.3f}"))
            commands.append(("HSET", PROGRESS, task, second))
    if commands and time.monotonic() < safe_until:
        client.pipeline([("MULTI",), *commands, ("EXEC",)])


if __name__ == "__main__":
    work(Client(int(sys.argv[1])), sys.argv[2])
