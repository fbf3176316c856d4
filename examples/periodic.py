#!/usr/bin/env python3
"""A periodic job. Start and stop workers as you like: while at least one is running, each run is done by one of them.

    periodic.py    any number of workers; SIGTERM and Ctrl-C let one finish its run
"""
import os, signal, threading, time
import redis

EVERY_MS = int(os.getenv("EVERY_MS", 5000))
do = redis.Redis.from_url(os.getenv("REDIS_URL", "redis://127.0.0.1"), decode_responses=True).execute_command

stop = threading.Event()
for number in signal.SIGTERM, signal.SIGINT:
    signal.signal(number, lambda *_: stop.set())

# Every worker sends this, but only the first starts the schedule. For a calendar schedule: "CRON", "0 2 * * *".
do("TASK.PUT", "periodic", "", "ID", "report", "EVERY", EVERY_MS)
print("ready", flush=True)
while not stop.is_set():
    # If a worker dies in a run, another one does that run again when the lease is over.
    for queue, id, token, data, tries, due in do("TASK.TAKE", "periodic", "LEASE", 60_000, "BLOCK", 1000):
        began = time.time_ns() // 1_000_000
        time.sleep(EVERY_MS / 4000)  # the work
        ended = time.time_ns() // 1_000_000
        do("TASK.ACK", queue, id, token)  # schedules the next run
        print(f"due {due} began {began} ended {ended}", flush=True)
