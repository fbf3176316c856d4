"""Starts Pontoon processes on loopback for a benchmark script, and ends them with it."""

import json
import os
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from typing import Any

PROGRAM = os.path.abspath(os.environ.get("PONTOON", "target/release/pontoon"))


def free_port() -> int:
    with socket.socket() as listener:
        listener.bind(("127.0.0.1", 0))
        return int(listener.getsockname()[1])


class LocalCluster:
    """Nodes `n1`, `n2` and so on, and one proxy. `tables` is the rest of their `shards.toml`."""

    def __init__(self, stack: ExitStack, node_count: int, tables: str, node_flags: list[str]) -> None:
        self._stack = stack
        self.directory = stack.enter_context(tempfile.TemporaryDirectory())
        self.port = free_port()
        names = [f"n{number}" for number in range(1, node_count + 1)]
        with open(f"{self.directory}/shards.toml", "w", encoding="utf-8") as file:
            file.write(f"version = 1\n{tables}")
            file.writelines(f'[[node]]\nname = "{name}"\naddr = "127.0.0.1:{free_port()}"\n' for name in names)
        self.nodes = {name: self.start(PROGRAM, "node", "--name", name, "--data", name, *node_flags) for name in names}
        self.run(PROGRAM, "init", "--if-new")
        self.start(PROGRAM, "proxy", "--listen", f"127.0.0.1:{self.port}", "--workers", "1")
        self.wait_until(lambda: "OK" in self.run("redis-cli", "-p", str(self.port), "set", "ready", "1"))

    def start(self, *command: str) -> subprocess.Popen[bytes]:
        process = subprocess.Popen(command, cwd=self.directory, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        self._stack.enter_context(process)
        self._stack.callback(process.kill)
        return process

    def run(self, *command: str) -> str:
        return subprocess.run(command, cwd=self.directory, capture_output=True, text=True, check=False).stdout

    def ask(self, *command: str) -> Any:
        """Runs a `pontoon` command, and returns its JSON."""
        return json.loads(self.run(PROGRAM, *command, "--json"))

    def benchmark(self, test: str, keys: int) -> list[str]:
        """The start of a `redis-benchmark` command line, for values of 100 bytes."""
        return ["redis-benchmark", "-p", str(self.port), "-t", test, "-d", "100", "-r", str(keys), "--csv"]

    def wait_until(self, is_done: Callable[[], bool]) -> None:
        deadline = time.monotonic() + 300
        while not is_done():
            if time.monotonic() > deadline:
                sys.exit("the cluster did not get there in five minutes:\n" + self.run(PROGRAM, "status"))
            time.sleep(0.25)


@contextmanager
def local_cluster(node_count: int, tables: str, *node_flags: str) -> Iterator[LocalCluster]:
    with ExitStack() as stack:
        yield LocalCluster(stack, node_count, tables, list(node_flags))
