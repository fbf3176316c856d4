"""An application that connects through HAProxy, with TLS and the password of `app`."""

import itertools
import socket
import ssl
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager

import page
from harness import Client, wait_until

PORT = 6379
WRITERS = 4
PAUSE_SECONDS = 0.02
TIMEOUT_SECONDS = 10


class Application:
    def __init__(self, ops):
        self.tls = ssl.create_default_context(cadata=ops.read("/etc/pontoon/tls/ca.crt"))
        self.password = ops.passwords["app"]
        # Each key is written once, with its own name as the value.
        self.acknowledged = []
        self.failed_connects = []
        self.closed_connections = []
        self._numbers = itertools.count()

    def connect(self, *, login=True, tls=True):
        with ExitStack() as on_failure:
            client = Client(PORT, host=page.ADDRESSES["lb"], timeout=TIMEOUT_SECONDS, tls=self.tls if tls else None)
            on_failure.enter_context(client)
            if login:
                client.call("AUTH", "app", self.password)
            on_failure.pop_all()
        return client

    def certificate(self):
        """That of the proxy which gets the next connection, verified and in DER form."""
        host = page.ADDRESSES["lb"]
        with (
            socket.create_connection((host, PORT), TIMEOUT_SECONDS) as plain,
            self.tls.wrap_socket(plain, server_hostname=host) as secured,
        ):
            return secured.getpeercert(binary_form=True)

    def wait_until_balanced(self):
        def uses_both_proxies():
            with self.connect() as first, self.connect() as second:
                return first.info("server")["run_id"] != second.info("server")["run_id"]

        wait_until("HAProxy uses both proxies", uses_both_proxies, pause=0.5)

    @contextmanager
    def writing(self):
        """Writes in the background. An error reply fails the test, and a closed connection is replaced."""
        self.failed_connects.clear()
        self.closed_connections.clear()
        stop = threading.Event()
        with ThreadPoolExecutor(WRITERS) as pool:
            writers = [pool.submit(self._write, stop) for _ in range(WRITERS)]
            try:
                self.wait_for_writes()
                yield
                self.wait_for_writes()
            finally:
                stop.set()
                for writer in writers:
                    writer.result()

    def _write(self, stop):
        while not stop.wait(PAUSE_SECONDS):
            try:
                client = self.connect()
            except OSError as error:
                self.failed_connects.append(error)
                continue
            with client:
                try:
                    while not stop.wait(PAUSE_SECONDS):
                        key = f"shop:load:{next(self._numbers)}"
                        client.call("SET", key, key)
                        self.acknowledged.append(key)
                except (ConnectionError, ssl.SSLError) as error:
                    self.closed_connections.append(error)

    def wait_for_writes(self):
        goal = len(self.acknowledged) + 100
        wait_until("writes are acknowledged", lambda: len(self.acknowledged) >= goal)

    def check(self, values):
        lost = [key for key, value in zip(self.acknowledged, values, strict=True) if key != value]
        assert not lost, f"{len(lost)} acknowledged writes are lost, such as {lost[0]}"

    def check_cluster(self):
        with self.connect() as client:
            values = client.call("MGET", *self.acknowledged)
        self.check([value and value.decode() for value in values])
