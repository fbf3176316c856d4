"""The rows that measure memory."""

from random import randrange

from datasets import SHORT, VALUE, words
from measure import MemoryRow

MEMORY_ROWS = [
    MemoryRow("strings of 10 bytes", 3000, 100, lambda i: "MSET " + words(100, lambda j: f"user:{i:05}{j:02} {SHORT}")),
    MemoryRow("sessions of 100 bytes", 120_000, 1, lambda i: f"SET session:{i:032} {VALUE} EX 3600"),
    MemoryRow(
        "hashes of 5",
        80_000,
        5,
        lambda i: f"HSET user:{i} name {SHORT} mail {SHORT} age 30 plan 2 seen {1_700_000_000 + i}",
    ),
    MemoryRow("lists of 5", 80_000, 5, lambda i: f"RPUSH user:{i} {SHORT} {SHORT} {SHORT} {SHORT} {SHORT}"),
    MemoryRow("sets of 5", 80_000, 5, lambda i: f"SADD user:{i} red green blue black white"),
    MemoryRow("sorted sets of 5", 80_000, 5, lambda i: f"ZADD user:{i} 1 red 2 green 3 blue 4 black 5 white"),
    MemoryRow("streams of 1", 20_000, 1, lambda i: f"XADD user:{i} * event click"),
    MemoryRow(
        "sets of 100 integers", 6000, 100, lambda i: f"SADD user:{i} " + words(100, lambda j: str(10**6 + i + j * 7919))
    ),
    MemoryRow(
        "sorted sets of 100",
        4000,
        100,
        lambda i: f"ZADD user:{i} " + words(100, lambda j: f"{1_700_000_000 + j} post:{i + j}"),
    ),
    MemoryRow("one hash", 3000, 100, lambda i: "HSET k " + words(100, lambda j: f"field{i}:{j} {SHORT}")),
    MemoryRow("one list", 1500, 100, lambda i: "RPUSH k" + f" {VALUE}" * 100),
    MemoryRow("one set", 3000, 100, lambda i: "SADD k " + words(100, lambda j: f"member{i}:{j}")),
    MemoryRow(
        "one sorted set", 2000, 100, lambda i: "ZADD k " + words(100, lambda j: f"{randrange(10**6)} member{i}:{j}")
    ),
    MemoryRow("one stream", 100_000, 1, lambda i: f"XADD k * user u{i} event click page {SHORT}"),
]
