#!/usr/bin/env python3
"""A job queue. A failed job is retried, and after three attempts it is kept for inspection.

    jobs.py put 6 7 oops    any producer
    jobs.py work            any number of workers
"""
import os, sys
import redis

do = redis.Redis.from_url(os.getenv("REDIS_URL", "redis://127.0.0.1"), decode_responses=True).execute_command


def put(*numbers):
    do("TASK.SET", "jobs", "TRIES", 3, "LEASE", 30_000)  # a dead worker's job is redelivered after 30 s
    for number in numbers:
        print(do("TASK.PUT", "jobs", number))


def work():
    while True:
        for queue, id, token, data, tries, due in do("TASK.TAKE", "jobs", "BLOCK", 0):
            try:
                print(f"{data} squared is {int(data) ** 2}", flush=True)
            except ValueError:
                print(f"{data} failed, try {tries}", flush=True)
                do("TASK.FAIL", queue, id, token)  # again in 1 s, then in 2
            else:
                do("TASK.ACK", queue, id, token)


match sys.argv[1:]:
    case ["put", *numbers]: put(*numbers)
    case ["work"]: work()
    case _: sys.exit(__doc__)
