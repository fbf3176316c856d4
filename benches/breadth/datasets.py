"""The data that a CPU row starts with."""

import json
from collections.abc import Callable, Iterable, Iterator
from random import random, randrange

# Returns the commands that create the data. It runs after the row has seeded the random numbers.
Dataset = Callable[[], Iterable[str]]

SHORT = "v" * 10
VALUE = "v" * 100
ELEMENTS_PER_COMMAND = 500
MANY_KEYS = 1_000_000


def words(count: int, word: Callable[[int], str]) -> str:
    return " ".join([word(i) for i in range(count)])


def keys(count: int, command: str, elements: int, element: Callable[[int], str]) -> Dataset:
    """The keys k0, k1 and so on, each with that many elements."""

    def commands() -> Iterator[str]:
        for key in range(count):
            for start in range(0, elements, ELEMENTS_PER_COMMAND):
                end = min(start + ELEMENTS_PER_COMMAND, elements)
                yield f"{command} k{key} " + " ".join(element(i) for i in range(start, end))

    return commands


def strings(count: int, size: int) -> Dataset:
    return keys(count, "SET", 1, lambda _: "v" * size)


def crowded(data: Dataset) -> Dataset:
    """Adds unrelated keys, so that most slots are in use."""

    def commands() -> Iterator[str]:
        yield from data()
        for start in range(0, 30_000, ELEMENTS_PER_COMMAND):
            yield "MSET " + " ".join(f"other{start + i} 1" for i in range(ELEMENTS_PER_COMMAND))

    return commands


def stream() -> Iterator[str]:
    for i in range(5000):
        yield f"XADD k0 {i + 1} user u{i} event click page {SHORT}"
    yield "XGROUP CREATE k0 g $"


def friends() -> Iterator[str]:
    """One large sorted set, and small sets of its members."""
    yield from keys(1, "ZADD", 20_000, lambda i: f"{i} player{i}")()
    for key in range(100):
        yield f"SADD friends{key} " + words(20, lambda _: f"player{randrange(20_000)}")


DOCUMENT = json.dumps(
    [{"id": i, "name": f"item{i}", "price": i + 0.25, "tags": ["a", "b"]} for i in range(20)], separators=(",", ":")
)
STRINGS = strings(20_000, 100)
HASHES = keys(1000, "HSET", 50, lambda i: f"field{i} {SHORT}")
LISTS = keys(20, "RPUSH", 1000, lambda i: SHORT)
SETS = keys(10, "SADD", 1000, lambda i: f"member{randrange(3000)}")
INTEGER_SETS = keys(100, "SADD", 100, lambda i: str(randrange(500)))
BOARD = keys(1, "ZADD", 100_000, lambda i: f"{randrange(10**6)} player{i}")
RATINGS = keys(10, "ZADD", 1000, lambda i: f"{random() * 100} item{randrange(3000)}")
PLACES = keys(1, "GEOADD", 20_000, lambda i: f"{13 + random():.5f} {52 + random():.5f} place{i}")
DENSE = keys(7, "PFADD", 10_000, lambda i: f"user{randrange(10**9)}")
SPARSE = keys(200, "PFADD", 300, lambda i: f"user{i}")


def many_small(command: str, element: Callable[[int], str]) -> Dataset:
    """So many keys of five elements that the CPU's caches hold few of them."""
    return keys(MANY_KEYS, command, 5, element)
