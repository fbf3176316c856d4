"""A client that keeps writing new keys, and checks all that were acknowledged."""

import itertools
import threading

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry
from shell import CommandFailed, log, until

WRITE_INTERVAL_SECONDS = 0.05
# Enough to reach every shard.
PROGRESS_WRITES = 50
READ_BATCH = 200


def connect(address, password):
    return redis.Redis(address, username="shop", password=password, socket_timeout=10, retry=Retry(NoBackoff(), 0))


class Writer:
    def __init__(self, client):
        self.client = client
        self._numbers = itertools.count()
        self._acknowledged = []
        self._successes_in_a_row = 0
        self._stopping = threading.Event()
        self.start()

    def start(self):
        self._stopping.clear()
        self._thread = threading.Thread(target=self._write, daemon=True)
        self._thread.start()

    def stop(self):
        self._stopping.set()
        self._thread.join()

    def check(self):
        """Waits until writes succeed, and then reads back every write that was ever acknowledged."""
        before = len(self._acknowledged)
        until(
            f"{PROGRESS_WRITES} new writes in a row succeed",
            lambda: min(len(self._acknowledged) - before, self._successes_in_a_row) >= PROGRESS_WRITES,
        )
        until("all keys are read", self._verify)

    def _verify(self):
        """The caller may retry after an error, but a wrong value fails the scenario."""
        keys = list(self._acknowledged)
        try:
            values = [value for batch in itertools.batched(keys, READ_BATCH) for value in self.client.mget(batch)]
        except redis.RedisError as error:
            raise CommandFailed(f"MGET: {error}") from error
        lost = [key for key, value in zip(keys, values, strict=True) if value != key]
        assert not lost, f"{len(lost)} of {len(keys)} acknowledged writes are lost or wrong, such as {lost[:10]}"
        log(f"all {len(keys)} acknowledged writes are intact")
        return True

    def _write(self):
        while not self._stopping.wait(WRITE_INTERVAL_SECONDS):
            key = b"shop:%d" % next(self._numbers)
            try:
                self.client.set(key, key)
            except redis.RedisError as error:
                if self._successes_in_a_row or key == b"shop:0":
                    log(f"writes begin to fail: {error}")
                self._successes_in_a_row = 0
            else:
                self._acknowledged.append(key)
                self._successes_in_a_row += 1
