"""The ways in which a CPU row's operations reach a server."""

import shutil
import subprocess
import time
from contextlib import ExitStack
from pathlib import Path

from datasets import VALUE
from harness import Client, encode
from report import Skipped
from servers import Store

CLIENTS = 16
# One batch of requests for each client.
Wave = list[bytes]


def connect(stack: ExitStack, store: Store, count: int = CLIENTS) -> list[Client]:
    return [stack.enter_context(store.front.connect()) for _ in range(count)]


def exchange(connections: list[Client], wave: Wave) -> None:
    for connection, batch in zip(connections, wave, strict=True):
        connection.send(batch)
    for connection in connections:
        connection.discard_until()


class Clients:
    """In one wave, each client sends `depth` operations and a PING, and then all read their replies."""

    def __init__(self, stack: ExitStack, store: Store, depth: int) -> None:
        self.store = store
        self.operations_per_wave = CLIENTS * depth
        self.open(stack)

    def open(self, stack: ExitStack) -> None:
        self._connections = connect(stack, self.store)

    def send(self, wave: Wave) -> None:
        exchange(self._connections, wave)

    def settle(self) -> None:
        """Waits for background work that the waves have caused."""


class Expiry(Clients):
    """Includes the time that the server spends on expiring the keys."""

    def settle(self) -> None:
        time.sleep(0.4)


class Reconnecting(Clients):
    """Opens new connections for each wave."""

    def send(self, wave: Wave) -> None:
        with ExitStack() as stack:
            exchange(connect(stack, self.store), wave)


class FanOut(Clients):
    """Adds subscribers, which read every message of the channel `news`."""

    SUBSCRIBERS = 50

    def open(self, stack: ExitStack) -> None:
        self._subscribers = connect(stack, self.store, self.SUBSCRIBERS)
        for subscriber in self._subscribers:
            subscriber.send(encode("SUBSCRIBE news"))
            subscriber.discard_until(b":1\r\n")
        super().open(stack)

    def send(self, wave: Wave) -> None:
        super().send(wave)
        for subscriber in self._subscribers:
            unread = self.operations_per_wave * len(encode(f"message news {VALUE}"))
            while unread > 0:
                unread -= subscriber.discard_until(b"\r\n")


class Blocking(Clients):
    """Adds workers, which block on the list `jobs` before each wave."""

    def open(self, stack: ExitStack) -> None:
        super().open(stack)
        self._workers = connect(stack, self.store)

    def send(self, wave: Wave) -> None:
        for worker in self._workers:
            worker.send(encode("BLPOP jobs 30"))
        time.sleep(0.002)
        super().send(wave)
        for worker in self._workers:
            worker.discard_until(b"v\r\n")


class BullMq(Clients):
    """A Node.js process that generates its own requests. One operation adds, runs and completes a job."""

    JOBS = 400

    def open(self, stack: ExitStack) -> None:
        probe = ["node", "-e", "require.resolve('bullmq')"]
        if not shutil.which("node") or subprocess.run(probe, capture_output=True, check=False).returncode:
            raise Skipped("needs node, with bullmq and ioredis in NODE_PATH")
        self.operations_per_wave = self.JOBS
        command = ["node", str(Path(__file__).with_name("bullmq_jobs.js")), str(self.store.front.port), str(self.JOBS)]
        self._process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0)
        stack.enter_context(self._process)
        stack.callback(self._process.kill)

    def send(self, wave: Wave) -> None:
        assert self._process.stdin and self._process.stdout
        self._process.stdin.write(b"\n")
        if not self._process.stdout.readline():
            raise RuntimeError("the BullMQ worker exited")
