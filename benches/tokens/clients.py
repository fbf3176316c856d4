"""Runs concurrent clients of the token service, each with its own thread and connection."""

import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import FIRST_EXCEPTION, Future, ThreadPoolExecutor, wait
from contextlib import contextmanager

from service import Service, connect

POLL_SECONDS = 0.1


class Clients:
    """Each client repeats `step` until that returns False, or until `stop` is called."""

    def __init__(self, pool: ThreadPoolExecutor, port: int, step: Callable[[Service], bool]) -> None:
        self._pool = pool
        self._port = port
        self._step = step
        self._is_stopping = threading.Event()
        self._futures: list[Future[Counter[str]]] = []

    def start_one(self) -> None:
        self._futures.append(self._pool.submit(self._run))

    def _run(self) -> Counter[str]:
        with connect(self._port) as service:
            while not self._is_stopping.is_set() and self._step(service):
                pass
            return service.errors

    def wait_until(self, condition: Callable[[], bool]) -> None:
        """Raises the exception of any client that fails meanwhile."""
        while not condition():
            done, _ = wait(self._futures, POLL_SECONDS, FIRST_EXCEPTION)
            for future in done:
                future.result()

    def run_for(self, seconds: float) -> None:
        end = time.monotonic() + seconds
        self.wait_until(lambda: time.monotonic() >= end)

    def have_finished(self) -> bool:
        return all(future.done() for future in self._futures)

    def stop(self) -> None:
        self._is_stopping.set()

    def errors(self) -> Counter[str]:
        """Waits for the clients to end, and returns their transient errors by code."""
        return sum((future.result() for future in self._futures), Counter())


@contextmanager
def start_clients(port: int, count: int, step: Callable[[Service], bool]) -> Iterator[Clients]:
    """On exit, each client completes its current step."""
    with ThreadPoolExecutor(count) as pool:
        clients = Clients(pool, port, step)
        try:
            for _ in range(count):
                clients.start_one()
            yield clients
        finally:
            clients.stop()
