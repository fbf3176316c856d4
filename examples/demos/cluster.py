"""The processes of a demo: nodes, a proxy and workers, on loopback ports and in a temporary directory."""

import http.client
import json
import os
import random
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any, TypeVar

from .resp import Client

EXAMPLES = Path(__file__).resolve().parent.parent
STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
# Below the ephemeral ports, so that no outgoing connection takes the port of a node while it is down.
PORTS = range(10_000, 17_000)
TIMEOUT_SECONDS = 60
POLL_SECONDS = 0.1
LOG_LINES_SHOWN = 10

T = TypeVar("T")


class Failure(Exception):
    """The demo cannot run, or one of its claims is false."""


def check(condition: bool, problem: str) -> None:
    if not condition:
        raise Failure(problem)


def say(text: str = "") -> None:
    print(text, flush=True)


def find_program() -> str:
    if chosen := os.getenv("PONTOON"):
        if path := shutil.which(chosen):
            return os.path.abspath(path)
        raise Failure(f"PONTOON is set to {chosen}, which is not an executable file")
    target = EXAMPLES.parent / "target"
    for candidate in (f"{target}/release/pontoon", "pontoon", f"{target}/quick/pontoon", f"{target}/debug/pontoon"):
        if path := shutil.which(candidate):
            return os.path.abspath(path)
    raise Failure("cannot find the pontoon program: run `cargo build --profile quick`, or set PONTOON to its path")


def free_ports() -> Iterator[int]:
    for port in random.sample(PORTS, len(PORTS)):
        with socket.socket() as probe:
            try:
                probe.bind(("127.0.0.1", port))
            except OSError:
                continue
        yield port
    raise Failure(f"no loopback port from {PORTS[0]} to {PORTS[-1]} is free")


@contextmanager
def signals_deferred() -> Iterator[None]:
    """Delays the stop signals until the end of the block, so that they cannot leave a process behind."""
    received: list[int] = []
    handlers = {each: signal.signal(each, lambda number, _: received.append(number)) for each in STOP_SIGNALS}
    try:
        yield
    finally:
        for each, handler in handlers.items():
            signal.signal(each, handler)
        if received:
            signal.raise_signal(received[0])


class Cluster:
    """Processes by name. One that exits unexpectedly fails the demo."""

    def __init__(self) -> None:
        self._program = find_program()
        # Such variables are flags, and could point a command at the user's own cluster.
        self._environment = {name: value for name, value in os.environ.items() if not name.startswith("PONTOON_")}
        self._environment["PYTHONPATH"] = str(EXAMPLES)
        self._ports = free_ports()
        self._proxy_port = next(self._ports)
        self._metrics_port = next(self._ports)
        self._node_ports: dict[str, int] = {}
        self._processes: dict[str, subprocess.Popen[bytes]] = {}
        self._shards = 0
        self._settings: Sequence[str] = ()
        self._version = 0
        self._directory = Path(tempfile.mkdtemp(prefix="pontoon-demo-"))

    def close(self) -> None:
        """Kills all processes, and deletes their files."""
        with signals_deferred():
            for name in list(self._processes):
                self.kill(name)
            shutil.rmtree(self._directory)

    def start(self, nodes: int, shards: int, settings: Sequence[str] = ()) -> Client:
        """Starts nodes n1, n2, ... on hosts h1, h2, ..., and a proxy. Returns a connection to the proxy.

        `settings` are further lines of shards.toml, and start with the header of a table.
        """
        say(f"Starting {nodes} nodes and a proxy, with {shards} shards. Each shard is a Raft group of 3 replicas.")
        self._node_ports = {f"n{number}": next(self._ports) for number in range(1, nodes + 1)}
        self._shards = shards
        self._settings = settings
        self._write_config()
        for name in self._node_ports:
            self.start_node(name)
        self.command("init", "--if-new")
        addresses = ["--listen", f"127.0.0.1:{self._proxy_port}", "--admin-listen", f"127.0.0.1:{self._metrics_port}"]
        # With the longest deadline, a busy machine delays requests instead of failing them.
        self._spawn("proxy", [self._program, "proxy", *addresses, "--workers", "1", "--deadline-ms", "30000"])
        self.wait_for("the proxy to be ready", self._proxy_is_ready)
        return self.connect()

    def connect(self) -> Client:
        return Client(self._proxy_port)

    def start_node(self, name: str) -> None:
        self._spawn(name, [self._program, "node", "--name", name, "--data", name, "--threads", "1"])

    def start_worker(self, name: str, module: str, *arguments: str) -> None:
        """Runs a module of this package. Its first argument is the proxy's port."""
        self._spawn(name, [sys.executable, "-m", f"demos.{module}", str(self._proxy_port), *arguments])

    def kill(self, name: str) -> None:
        self._processes[name].kill()
        self._processes[name].wait()
        del self._processes[name]

    def terminate(self, name: str) -> None:
        """Sends SIGTERM, and waits for a clean exit."""
        process = self._processes[name]
        process.terminate()
        try:
            code = process.wait(TIMEOUT_SECONDS)
        except subprocess.TimeoutExpired:
            raise Failure(f"{name} did not exit within {TIMEOUT_SECONDS} s of SIGTERM") from None
        if code != 0:
            raise self._exit_failure(name)
        del self._processes[name]

    def delete_data(self, node: str) -> None:
        shutil.rmtree(self._directory / node)

    def remove_from_config(self, node: str) -> None:
        del self._node_ports[node]
        self._write_config()

    def command(self, *arguments: str) -> str:
        """Runs a subcommand of `pontoon`, which must succeed, and returns its output."""
        title = " ".join(["pontoon", *arguments])
        try:
            result = subprocess.run(
                [self._program, *arguments],
                cwd=self._directory,
                env=self._environment,
                stdin=subprocess.DEVNULL,
                capture_output=True,
                text=True,
                timeout=TIMEOUT_SECONDS,
                check=False,
            )
        except subprocess.TimeoutExpired:
            self._check_processes()
            raise Failure(f"`{title}` did not finish within {TIMEOUT_SECONDS} s") from None
        self._check_processes()
        check(
            result.returncode == 0, f"`{title}` exited with code {result.returncode}:\n{result.stdout}{result.stderr}"
        )
        return result.stdout

    def query(self, *arguments: str) -> Any:
        return json.loads(self.command(*arguments, "--json"))

    def proxy_metrics(self) -> str:
        return self._ask_proxy("/metrics")[1]

    def output(self, name: str) -> list[str]:
        """Returns the complete lines that a process has printed so far."""
        return (self._directory / f"{name}.out").read_text().split("\n")[:-1]

    def wait_for(self, what: str, probe: Callable[[], T | None]) -> T:
        """Calls `probe` until its result is true, and returns that result."""
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while not (result := probe()):
            self._check_processes()
            check(time.monotonic() < deadline, f"waited {TIMEOUT_SECONDS} s for {what}")
            time.sleep(POLL_SECONDS)
        return result

    def _write_config(self) -> None:
        self._version += 1
        lines = [f"version = {self._version}", "[placement]", f"shards = {self._shards}", "replicas = 3"]
        lines += self._settings
        for name, port in self._node_ports.items():
            lines += ["[[node]]", f'name = "{name}"', f'addr = "127.0.0.1:{port}"', f'host = "{host_of(name)}"']
        # Every process watches the file. With a rename, none of them reads a partial one.
        draft = self._directory / "shards.toml.new"
        draft.write_text("\n".join(lines) + "\n")
        draft.rename(self._directory / "shards.toml")

    def _spawn(self, name: str, command: list[str]) -> None:
        with (
            open(self._directory / f"{name}.out", "ab") as output,
            open(self._directory / f"{name}.log", "ab") as log,
            signals_deferred(),
        ):
            self._processes[name] = subprocess.Popen(
                command, cwd=self._directory, env=self._environment, stdin=subprocess.DEVNULL, stdout=output, stderr=log
            )

    def _check_processes(self) -> None:
        for name, process in self._processes.items():
            if process.poll() is not None:
                raise self._exit_failure(name)

    def _exit_failure(self, name: str) -> Failure:
        log = (self._directory / f"{name}.log").read_text(errors="replace").splitlines()
        title = f"{name} exited with code {self._processes[name].returncode}. Its log ends with:"
        return Failure("\n".join([title, *log[-LOG_LINES_SHOWN:]]))

    def _proxy_is_ready(self) -> bool:
        try:
            status, _ = self._ask_proxy("/readyz")
            socket.create_connection(("127.0.0.1", self._proxy_port), TIMEOUT_SECONDS).close()
        except ConnectionError:
            return False
        return status == http.client.OK

    def _ask_proxy(self, path: str) -> tuple[int, str]:
        connection = http.client.HTTPConnection("127.0.0.1", self._metrics_port, timeout=TIMEOUT_SECONDS)
        try:
            connection.request("GET", path)
            response = connection.getresponse()
            return response.status, response.read().decode()
        finally:
            connection.close()


def host_of(node: str) -> str:
    """All nodes run on this machine, but shards.toml gives each its own host: n1 is on h1."""
    return "h" + node.removeprefix("n")
