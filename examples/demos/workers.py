"""Periodic tasks are shared among live workers. Each task is one share of a group, and member.py is the worker."""

import time
from collections import Counter
from dataclasses import dataclass

from .cluster import Cluster, check, say
from .member import GROUP, LEASE_MS, RUNS
from .resp import Client

TASKS = 100
FIRST = ["w1", "w2", "w3"]
ADDED = ["w4", "w5", "w6"]
STEADY_SECONDS = 2


@dataclass
class Run:
    task: int
    # The Unix time at which the run was due.
    second: int
    worker: str
    delay: float


@dataclass
class Assignment:
    """The worker that ran each task in one second."""

    second: int
    owners: dict[int, str]


class History:
    """The runs that the workers have recorded."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self.runs: list[Run] = []

    def update(self) -> None:
        for record in self._client.call("LRANGE", RUNS, len(self.runs), -1):
            task, second, worker, delay = record.split()
            self.runs.append(Run(int(task), int(second), worker, float(delay)))

    def owners(self, second: int) -> dict[int, str]:
        return {run.task: run.worker for run in self.runs if run.second == second}


def run(cluster: Cluster) -> None:
    client = cluster.start(nodes=3, shards=2)
    client.call("GROUP.SET", GROUP, "SHARES", TASKS)
    history = History(client)
    say(f"{TASKS} tasks are each due once a second. A group assigns them to the workers that send it heartbeats.")
    say("A task's new worker resumes after its last run, so a handover can delay runs, but must not skip any.")

    say(f"\nStarting {', '.join(FIRST)}.")
    start_workers(cluster, FIRST)
    three = wait_until_even(cluster, history, FIRST)

    say(f"\nStarting {', '.join(ADDED)}.")
    start_workers(cluster, ADDED)
    six = wait_until_even(cluster, history, FIRST + ADDED)
    moved = count_moves(history, three, six)

    *leaving, killed = FIRST
    say(f"\nStopping {' and '.join(leaving)} with SIGTERM, so they leave the group at once.")
    for name in leaving:
        cluster.terminate(name)
    say(f"Killing {killed} with kill -9. Its tasks move when it has sent no heartbeat for {LEASE_MS // 1000} s.")
    cluster.kill(killed)
    three_again = wait_until_even(cluster, history, ADDED)
    moved += count_moves(history, six, three_again)

    seconds = range(three.second - STEADY_SECONDS + 1, three_again.second + 1)
    counts = Counter((each.task, each.second) for each in history.runs)
    gaps = sum(counts[task, second] == 0 for task in range(TASKS) for second in seconds)
    double_runs = sum(count - 1 for count in counts.values())
    say(f"\nIn {len(seconds)} s, {len(seconds) * TASKS} runs were due.")
    say(f"Gaps: {gaps}. Double runs: {double_runs}. Moved tasks: {moved}.")
    check(gaps == 0, "some runs were skipped")
    check(double_runs == 0, "some runs were done twice")
    say("OK: no gaps, no double runs, and no task moved between workers that stayed.")


def start_workers(cluster: Cluster, names: list[str]) -> None:
    for name in names:
        cluster.start_worker(name, "member", name)


def wait_until_even(cluster: Cluster, history: History, workers: list[str]) -> Assignment:
    """Waits until exactly these workers have run all tasks, in equal and unchanged parts, for STEADY_SECONDS."""
    began = int(time.time())

    def steady_assignment() -> Assignment | None:
        history.update()
        # Newest first, so that the result comes after all the seconds that a handover has delayed.
        for second in reversed(range(began + STEADY_SECONDS, int(time.time()) + 1)):
            owners = history.owners(second)
            loads = Counter(owners.values())
            if len(owners) < TASKS or loads.keys() != set(workers) or max(loads.values()) - min(loads.values()) > 1:
                continue
            if all(history.owners(second - age) == owners for age in range(1, STEADY_SECONDS)):
                return Assignment(second, owners)
        return None

    assignment = cluster.wait_for(f"the tasks to spread evenly over {', '.join(workers)}", steady_assignment)
    loads = Counter(assignment.owners.values())
    say("  Tasks per worker: " + ", ".join(f"{name} has {loads[name]}" for name in workers) + ".")
    return assignment


def count_moves(history: History, before: Assignment, after: Assignment) -> int:
    """Counts the tasks whose owner has changed, and checks that each of them had to move."""
    stayed = set(before.owners.values()) & set(after.owners.values())
    moved = [task for task in range(TASKS) if before.owners[task] != after.owners[task]]
    needless = [task for task in moved if before.owners[task] in stayed and after.owners[task] in stayed]
    check(not needless, f"{len(needless)} tasks moved between workers that stayed")
    delay = max(each.delay for each in history.runs if before.second < each.second <= after.second)
    say(f"  {len(moved)} tasks moved, and {TASKS - len(moved)} kept their worker.")
    say(f"  The longest delay of a run was {delay:.1f} s.")
    return len(moved)
