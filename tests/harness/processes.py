"""Starts processes of any program, watches them, and ends them with the test."""

import http.client
import itertools
import os
import random
import shlex
import signal
import socket
import ssl
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from typing import Any, TypeVar

from .resp import HOST, Client, ErrorReply

# Below the ephemeral range, so that no client takes the port of a server that is down.
PORTS = range(12_000, 32_000)
POLL_SECONDS = 0.05
LOG_TAIL_LINES = 8
TRANSIENT_ERRORS = (ConnectionError, ErrorReply)

Argument = str | int | Path
Errors = tuple[type[Exception], ...]
T = TypeVar("T")

_port_indexes = itertools.count(random.randrange(len(PORTS)))


class ProcessError(RuntimeError):
    """A command failed, or a server exited unexpectedly."""


def free_port() -> int:
    for _ in PORTS:
        port = PORTS[next(_port_indexes) % len(PORTS)]
        with socket.socket() as probe, suppress(OSError):
            probe.bind((HOST, port))
            return port
    raise RuntimeError("no free port")


def address(*ports: int) -> str:
    return ",".join(f"{HOST}:{port}" for port in ports)


def wait_until(
    what: str,
    condition: Callable[[], T],
    *,
    pause: float = POLL_SECONDS,
    seconds: float = 60,
    retry_on: Errors = TRANSIENT_ERRORS,
) -> T:
    """Returns the first true result. The exceptions in `retry_on` count as false."""
    deadline = time.monotonic() + seconds
    while True:
        failure = None
        try:
            if result := condition():
                return result
        except retry_on as error:
            failure = error
        if time.monotonic() > deadline:
            raise TimeoutError(f"waited {seconds:g} s until {what}" + (f": {failure}" if failure else ""))
        time.sleep(pause)


class Processes(ExitStack):
    """Runs processes in a temporary directory inside `parent`. On exit, it kills them and removes the directory.

    `timeout` limits each command, wait and reply, in seconds. `environment` adds to this process's variables. The logs
    go to `logs`. Without it they are temporary too, so a failure prints the end of each server's log.
    """

    def __init__(
        self,
        *,
        logs: Path | None = None,
        parent: Path | None = None,
        environment: Mapping[str, str] | None = None,
        timeout: float = 120,
    ) -> None:
        super().__init__()
        # By default, SIGTERM would end the script without this cleanup.
        if threading.current_thread() is threading.main_thread() and signal.getsignal(signal.SIGTERM) == signal.SIG_DFL:
            signal.signal(signal.SIGTERM, lambda number, _frame: sys.exit(128 + number))
        self.directory = Path(self.enter_context(tempfile.TemporaryDirectory(prefix="pontoon-", dir=parent))).resolve()
        self.logs = logs or self.directory
        self.logs.mkdir(parents=True, exist_ok=True)
        self.environment = dict(environment or {})
        self.timeout = timeout
        # Those that should be running.
        self.servers: list[Server] = []
        if not logs:
            self.push(self._print_logs)

    def _print_logs(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        if isinstance(error, Exception):
            for server in self.servers:
                print(self.log_tail(server.name), end="", file=sys.stderr)

    def _options(self, options: dict[str, Any]) -> dict[str, Any]:
        environment = os.environ | self.environment | options.get("env", {})
        return {"cwd": self.directory, "stdin": subprocess.DEVNULL, **options, "env": environment}

    def spawn(self, name: str, command: Sequence[Argument], **options: Any) -> subprocess.Popen[Any]:
        """Starts a process that may exit at any time. `options` are those of `Popen`, but `env` only adds variables."""
        with (self.logs / f"{name}.log").open("a") as log:
            options = self._options({"stdout": log, "stderr": log, **options})
            process = subprocess.Popen(list(map(str, command)), **options)
        self.callback(process.wait)
        self.callback(process.kill)
        return process

    def run(self, *command: Argument, check: bool = True, **options: Any) -> subprocess.CompletedProcess[str]:
        """Runs a command to its end, and captures its output."""
        words = list(map(str, command))
        options = self._options({"timeout": self.timeout, **options})
        result = subprocess.run(words, capture_output=True, text=True, check=False, **options)
        if check and result.returncode:
            output = (result.stdout + result.stderr).strip()
            raise ProcessError(f"`{shlex.join(words)}` exited with code {result.returncode}: {output}")
        return result

    def require_running(self) -> None:
        for server in list(self.servers):
            if (code := server.process.poll()) is not None:
                raise ProcessError(f"{server.name} exited with code {code}\n{self.log_tail(server.name)}".strip())

    def wait_until(
        self, what: str, condition: Callable[[], T], *, pause: float = POLL_SECONDS, retry_on: Errors = TRANSIENT_ERRORS
    ) -> T:
        """Like the function `wait_until`, but fails early if a server exits."""

        def checked() -> T:
            self.require_running()
            return condition()

        return wait_until(what, checked, pause=pause, seconds=self.timeout, retry_on=retry_on)

    def log(self, name: str) -> str:
        return (self.logs / f"{name}.log").read_text(encoding="utf-8", errors="replace")

    def log_tail(self, name: str) -> str:
        return "".join(f"    {name}: {line[:300]}\n" for line in self.log(name).splitlines()[-LOG_TAIL_LINES:])


class Server:
    """A node, a proxy or another program that listens. It must run from `start` until `kill`, `stop` or `wait`."""

    process: subprocess.Popen[Any]

    def __init__(self, owner: Processes, name: str, port: int | None = None) -> None:
        self.name = name
        self.port = port or free_port()
        self.address = address(self.port)
        self.admin_port = free_port()
        # For `connect`: a TLS context, and the arguments of AUTH.
        self.tls: ssl.SSLContext | None = None
        self.login: Sequence[str] = ()
        self._owner = owner

    def start(self, *command: Argument) -> None:
        """Does not wait until the server listens."""
        self._command = command
        self.process = self._owner.spawn(self.name, command)
        self._owner.servers.append(self)

    def restart(self) -> None:
        """Kills the server if it is running, and repeats the last `start`."""
        self.kill()
        self.start(*self._command)

    def kill(self) -> None:
        self.process.kill()
        self.wait()

    def stop(self) -> int:
        self.process.terminate()
        return self.wait()

    def wait(self) -> int:
        """Waits for an expected exit, and returns its code."""
        with suppress(ValueError):
            self._owner.servers.remove(self)
        return self.process.wait(self._owner.timeout)

    def connect(self) -> Client:
        client = Client(self.port, timeout=self._owner.timeout, tls=self.tls)
        if self.login:
            with ExitStack() as on_failure:
                on_failure.enter_context(client)
                client.call("AUTH", *self.login)
                on_failure.pop_all()
        return client

    def call(self, *words: str | bytes | float) -> Any:
        """Sends one command on a new connection."""
        with self.connect() as client:
            return client.call(*words)

    def wait_until_listening(self) -> None:
        def accepts() -> bool:
            with socket.create_connection((HOST, self.port), self._owner.timeout):
                return True

        self._owner.wait_until(f"{self.name} listens", accepts)

    def wait_until_serving(self) -> None:
        """A proxy answers DBSIZE only when it reaches every shard."""
        self._owner.wait_until(f"{self.name} serves", lambda: self.call("DBSIZE") >= 0)

    def series(self) -> dict[str, float]:
        """The Prometheus samples on the admin port. A key is a metric's name with its labels."""
        with closing(http.client.HTTPConnection(HOST, self.admin_port, timeout=self._owner.timeout)) as connection:
            connection.request("GET", "/metrics")
            lines = connection.getresponse().read().decode().splitlines()
        samples = [line.rpartition(" ") for line in lines if line and not line.startswith("#")]
        return {name: float(value) for name, _, value in samples}

    def metric(self, name: str) -> float:
        """The sum over all labels."""
        values = [value for series, value in self.series().items() if series.partition("{")[0] == name]
        if not values:
            raise LookupError(f"{self.name} does not report {name}")
        return sum(values)

    def cpu_seconds(self) -> float:
        """User and system time. The clock ID is the one that Linux's clock_getcpuclockid returns."""
        return time.clock_gettime(~self.process.pid << 3 | 2)

    def memory_bytes(self, field: str = "RssAnon") -> int:
        """A field of Linux's /proc/PID/status."""
        words = Path(f"/proc/{self.process.pid}/status").read_text(encoding="utf-8").split()
        return int(words[words.index(f"{field}:") + 1]) * 1024
