"""The token service's queue: the names and data of its tokens, and the commands that use them."""

import os
import time
import zlib
from collections import Counter
from collections.abc import Sequence
from contextlib import closing
from typing import NamedTuple

from harness import Client, encode

SHARDS = 3
PARTS = 24
QUEUE = b"tokens#%d" % PARTS
HOUR_MS = 3_600_000
# Long enough that a token comes due only when a phase arranges it.
LIFETIME_MS = 2 * HOUR_MS
# Twice the proxy's deadline, so that a worker can retry a RELEASE that timed out.
LEASE_MS = 5000

SECRET_DIGITS = 40
DATA_FORMAT = b'{"access_token":"%b","refresh_token":"%b"}'
DATA_BYTES = len(DATA_FORMAT % (b"", b"")) + 2 * SECRET_DIGITS
# Multiplying by an odd number permutes the 64-bit integers, so names are distinct and look random.
NAME_MULTIPLIER = 0x9E3779B97F4A7C15

# An outage causes these errors. Any other error ends the benchmark.
TRANSIENT_ERRORS = (b"-TIMEOUT", b"-UNAVAILABLE", b"-LOADING")
RETRY_SECONDS = 0.01
OUTAGE_SECONDS_MAX = 30
GET_BATCH = 1000
# An array header, three strings of two lines each, and three integers.
LINES_PER_TASK = 10


def name_of(number: int) -> bytes:
    return b"user:%016x" % (number * NAME_MULTIPLIER & 0xFFFF_FFFF_FFFF_FFFF)


def part_of(name: bytes) -> int:
    return zlib.crc32(name) % PARTS


def now_ms() -> float:
    """Deadlines follow the wall clock, which all processes share."""
    return time.time() * 1000


def new_data(count: int) -> list[bytes]:
    """Stands in for an OAuth provider that answers immediately."""
    digits = os.urandom(count * SECRET_DIGITS).hex().encode()
    secrets = [digits[start : start + SECRET_DIGITS] for start in range(0, len(digits), SECRET_DIGITS)]
    return [DATA_FORMAT % pair for pair in zip(secrets[::2], secrets[1::2], strict=True)]


NAME_BYTES = len(name_of(0))
# Names, data and dates have fixed lengths, so a request takes a single formatting operation.
_QUEUE = b"$%d\r\n%b\r\n" % (len(QUEUE), QUEUE)
_NAME = b"$%d\r\n%%b\r\n" % NAME_BYTES
_DATA = b"$%d\r\n%%b\r\n" % DATA_BYTES
_DEADLINE = b"$8\r\nDEADLINE\r\n$13\r\n%d\r\n"
_PUT = b"*7\r\n$8\r\nTASK.PUT\r\n" + _QUEUE + _DATA + b"$2\r\nID\r\n" + _NAME + _DEADLINE
_RELEASE = b"*8\r\n$12\r\nTASK.RELEASE\r\n" + _QUEUE + _NAME + b"$%d\r\n%b\r\n" + _DEADLINE + b"$4\r\nDATA\r\n" + _DATA


class Taken(NamedTuple):
    """The tasks of one TAKE."""

    names: list[bytes]
    fencing_tokens: list[bytes]


class Service:
    """One client of the queue. Its writes are retried after transient errors.

    It reads their replies as lines, so that the load generator stays cheap. No name or data contains a line break.
    """

    def __init__(self, port: int) -> None:
        self._client = Client(port)
        self.errors: Counter[str] = Counter()

    def close(self) -> None:
        self._client.close()

    def set_lead(self, lead_ms: int) -> None:
        self._client.call("TASK.SET", QUEUE, "LEAD", lead_ms, "LEASE", LEASE_MS)

    def put(self, deadlines_ms: dict[bytes, int]) -> None:
        """Stores tokens of one part in a transaction, which costs less than a pipeline."""
        count = len(deadlines_ms)
        requests = [_PUT % row for row in zip(new_data(count), deadlines_ms, deadlines_ms.values(), strict=True)]
        transaction = b"".join([encode("MULTI"), *requests, encode("EXEC")])
        give_up = time.monotonic() + OUTAGE_SECONDS_MAX
        while True:
            self._client.send(transaction)
            # MULTI and each PUT reply with a status, and EXEC with an array or an error.
            header = self._client.read_lines(count + 2)[-1]
            if header.startswith(b"*"):
                break
            self._count_error(header)
            _pause_before_retry(give_up)
        # A name takes two lines, but an error only one. Reading half of the rest never waits for a line too many.
        unread_lines = 2 * count
        while unread_lines:
            lines = self._client.read_lines((unread_lines + 1) // 2)
            if errors := [line for line in lines if line.startswith(b"-")]:
                raise RuntimeError(f"a PUT failed: {errors[0][1:].decode()}")
            unread_lines -= len(lines)

    def take(self, count: int, block_ms: int) -> Taken:
        """Returns no tasks after a transient error."""
        self._client.send(encode([b"TASK.TAKE", QUEUE, b"COUNT", count, b"BLOCK", block_ms]))
        [header] = self._client.read_lines(1)
        if not header.startswith(b"*"):
            self._count_error(header)
            time.sleep(RETRY_SECONDS)
            return Taken([], [])
        lines = self._client.read_lines(max(0, int(header[1:])) * LINES_PER_TASK)
        names = lines[4::LINES_PER_TASK]
        fencing_tokens = [line[1:] for line in lines[5::LINES_PER_TASK]]
        return Taken(names, fencing_tokens)

    def release(self, taken: Taken, data: Sequence[bytes]) -> list[bool]:
        """Stores new data and deadlines in one pipeline. Returns which of them were acknowledged.

        If a RELEASE timed out but took effect, its retry is refused.
        """
        deadline_ms = int(now_ms()) + LIFETIME_MS
        rows = zip(taken.names, taken.fencing_tokens, data, strict=True)
        requests = [_RELEASE % (name, len(token), token, deadline_ms, value) for name, token, value in rows]
        self._client.send(b"".join(requests))
        replies = self._client.read_lines(len(requests))
        give_up = time.monotonic() + OUTAGE_SECONDS_MAX
        while failed := [index for index, reply in enumerate(replies) if reply not in (b":1", b":0")]:
            for index in failed:
                self._count_error(replies[index])
            _pause_before_retry(give_up)
            self._client.send(b"".join([requests[index] for index in failed]))
            for index, reply in zip(failed, self._client.read_lines(len(failed)), strict=True):
                replies[index] = reply
        return [reply == b":1" for reply in replies]

    def get(self, names: Sequence[bytes]) -> list[bytes]:
        values = []
        for start in range(0, len(names), GET_BATCH):
            values += self._client.call("TASK.GET", QUEUE, *names[start : start + GET_BATCH])
        if None in values:
            raise RuntimeError(f"the token of {names[values.index(None)].decode()} is missing")
        return values

    def info(self) -> dict[str, int]:
        reply = self._client.call("TASK.INFO", QUEUE)
        return {field.decode(): value for field, value in zip(reply[::2], reply[1::2], strict=True)}

    def _count_error(self, line: bytes) -> None:
        """Fails unless the error is transient."""
        if not line.startswith(TRANSIENT_ERRORS):
            raise RuntimeError(f"unexpected reply: {line.decode()}")
        self.errors[line[1:].split()[0].decode()] += 1


def _pause_before_retry(give_up: float) -> None:
    if time.monotonic() > give_up:
        raise RuntimeError(f"writes have failed for {OUTAGE_SECONDS_MAX} s")
    time.sleep(RETRY_SECONDS)


def connect(port: int) -> closing[Service]:
    return closing(Service(port))
