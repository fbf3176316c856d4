"""Starts Pontoon and Redis with matching settings, and reads their CPU time and memory."""

import os
import shutil
import socket
import ssl
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from subprocess import DEVNULL
from typing import NamedTuple

from resp import PING, encode, receive

PONTOON = os.path.abspath(os.environ.get("PONTOON", "target/release/pontoon"))
REDIS_NAME = os.environ.get("REDIS_SERVER", "redis-server")
REDIS_SERVER = os.path.abspath(shutil.which(REDIS_NAME) or REDIS_NAME)
# With the default threshold, the proxy's slow log would record every request on a busy machine.
SLOW_LOG_MICROSECONDS = 10_000_000
LOAD_BATCH_BYTES = 100_000
START_TIMEOUT_SECONDS = 20


@dataclass(frozen=True)
class Setup:
    shards: int = 1
    memory_limit: str | None = None
    tls: bool = False
    replicas: int = 1


def free_port() -> int:
    with socket.socket() as listener:
        listener.bind(("127.0.0.1", 0))
        return int(listener.getsockname()[1])


def stop(process: subprocess.Popen[bytes]) -> None:
    """An instrumented program writes its profile only if it exits by itself."""
    process.terminate()
    try:
        process.wait(START_TIMEOUT_SECONDS)
    finally:
        process.kill()


class Server:
    """The processes behind one port, which end with `stack`. The first process holds the data."""

    def __init__(self, stack: ExitStack, tls: bool) -> None:
        self.directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="breadth-")))
        self.port = free_port()
        self._stack = stack
        self._pids: list[int] = []
        self._tls = self._create_certificate() if tls else None

    def _create_certificate(self) -> ssl.SSLContext:
        key = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout tls.key"
        self.run("openssl", f"req -x509 {key} -subj /CN=localhost -out tls.crt")
        return ssl.create_default_context(cafile=self.directory / "tls.crt")

    def run(self, program: str, arguments: str) -> None:
        command = [program, *arguments.split()]
        result = subprocess.run(command, cwd=self.directory, stdin=DEVNULL, capture_output=True, text=True, check=False)
        if result.returncode:
            raise RuntimeError(f"`{program} {arguments}` failed: {result.stderr.strip()}")

    def spawn(self, program: str, arguments: str) -> None:
        command = [program, *arguments.split()]
        process = subprocess.Popen(command, cwd=self.directory, stdin=DEVNULL, stdout=DEVNULL, stderr=DEVNULL)
        self._stack.enter_context(process)
        self._stack.callback(stop, process)
        self._pids.append(process.pid)

    def connect(self) -> socket.socket:
        connection = socket.create_connection(("127.0.0.1", self.port), timeout=60)
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        return self._tls.wrap_socket(connection, server_hostname="localhost") if self._tls else connection

    def load(self, requests: list[bytes]) -> None:
        step = max(1, LOAD_BATCH_BYTES // len(requests[-1]))
        with self.connect() as connection:
            for start in range(0, len(requests), step):
                connection.sendall(b"".join(requests[start : start + step]) + PING)
                receive(connection)

    def execute(self, commands: str) -> None:
        self.load([encode(commands)])

    def cpu_seconds(self) -> list[float]:
        """User and system time of each process. The clock ID is the one that Linux's clock_getcpuclockid returns."""
        return [time.clock_gettime(~pid << 3 | 2) for pid in self._pids]

    def resident_bytes(self) -> int:
        fields = Path(f"/proc/{self._pids[0]}/status").read_text(encoding="utf-8").split()
        return int(fields[fields.index("RssAnon:") + 1]) * 1024


class Pair(NamedTuple):
    pontoon: Server
    redis: Server


def retry(action: Callable[[], None]) -> None:
    deadline = time.monotonic() + START_TIMEOUT_SECONDS
    while time.monotonic() < deadline:
        with suppress(OSError, RuntimeError):
            action()
            return
        time.sleep(0.05)
    action()


def start_pontoon(stack: ExitStack, setup: Setup) -> Server:
    server = Server(stack, setup.tls)
    nodes = [f"n{i}" for i in range(setup.replicas)]
    with open(server.directory / "shards.toml", "w", encoding="utf-8") as file:
        file.write("version = 1\n")
        file.writelines(f'[[node]]\nname = "{node}"\naddr = "127.0.0.1:{free_port()}"\n' for node in nodes)
        file.writelines(f'[[shard]]\nname = "s{i}"\nnodes = {nodes}\n' for i in range(setup.shards))
        if setup.memory_limit:
            file.write(f'[memory]\nlimit = "{setup.memory_limit}"\npolicy = "allkeys-lru"\n')
    for node in nodes:
        server.spawn(PONTOON, f"node --config shards.toml --name {node} --data {node} --threads 1")
    retry(lambda: server.run(PONTOON, "init --config shards.toml"))
    flags = f"--workers 1 --listen 127.0.0.1:{server.port} --parameter slowlog-log-slower-than={SLOW_LOG_MICROSECONDS}"
    if setup.tls:
        flags += " --tls ."
    server.spawn(PONTOON, f"proxy --config shards.toml {flags}")
    retry(lambda: server.execute("FLUSHALL"))
    return server


def start_redis(stack: ExitStack, setup: Setup) -> Server:
    server = Server(stack, setup.tls)
    flags = "--bind 127.0.0.1 --save 86400 1 --appendonly yes --appendfsync always --auto-aof-rewrite-percentage 0"
    if setup.tls:
        flags += f" --port 0 --tls-port {server.port}"
        flags += " --tls-cert-file tls.crt --tls-key-file tls.key --tls-auth-clients no"
    else:
        flags += f" --port {server.port}"
    if setup.memory_limit:
        flags += f" --maxmemory {setup.memory_limit} --maxmemory-policy allkeys-lru"
    server.spawn(REDIS_SERVER, flags)
    retry(lambda: server.execute("FLUSHALL"))
    return server


@contextmanager
def start_pair(setup: Setup) -> Iterator[Pair]:
    with ExitStack() as stack:
        yield Pair(start_pontoon(stack, setup), start_redis(stack, setup))
