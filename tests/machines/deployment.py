"""The nodes and the proxy of one cluster, each of which may run in a container or an emulator."""

import json
import os
import subprocess
import sys
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Self

sys.path.append(str(Path(__file__).resolve().parents[1] / "clients"))

from client import Client, ErrorReply
from servers import Processes, address, free_port, kill, wait_until

# Generous, because the processes may be emulated.
TIMEOUT_SECONDS = 180


class Violation(Exception):
    """Pontoon did not do what a check requires."""


def require(condition: object, violation: str) -> None:
    if not condition:
        raise Violation(violation)


def program_from(variable: str) -> str:
    """The absolute path of the program that an environment variable names."""
    path = Path(os.environ.get(variable, ""))
    if not path.is_file():
        sys.exit(f"set {variable} to the path of a pontoon program")
    return str(path.resolve())


class Deployment:
    """Kills its processes on exit. After a failure, it first prints the end of each log."""

    def __init__(self, program: str, folder: Path, nodes: Sequence[str] = (), shard_count: int = 0) -> None:
        self.program = program
        self.folder = folder
        self.config = folder / "shards.toml"
        self.shards = [f"s{number}" for number in range(1, shard_count + 1)]
        self.port = free_port()
        self.processes = Processes(folder)
        self.running: dict[str, subprocess.Popen[bytes]] = {}
        if nodes:
            self.write_config(nodes)

    def write_config(self, nodes: Sequence[str]) -> None:
        text = "version = 1\n"
        for node in nodes:
            text += f'[[node]]\nname = "{node}"\naddr = "{address(free_port())}"\n'
        for shard in self.shards:
            text += f'[[shard]]\nname = "{shard}"\nnodes = {json.dumps(list(nodes))}\n'
        self.config.write_text(text)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, *_details: object) -> None:
        if kind:
            for name in self.running:
                for line in self.log(name).splitlines()[-8:]:
                    print(f"    {name}: {line[:300]}")
        self.processes.close()

    def start_node(self, name: str, *flags: str, launcher: Sequence[str] = (), data: Path | None = None) -> None:
        """`launcher` is the command that stands for `pontoon`."""
        self.start(name, launcher, "node", "--name", name, "--data", str(data or self.folder / name), *flags)

    def start_proxy(self, *flags: str, launcher: Sequence[str] = ()) -> None:
        self.start("proxy", launcher, "proxy", "--listen", address(self.port), "--deadline-ms", "30000", *flags)
        self.wait_until("the proxy serves", self.serves)

    def start_dev(self) -> None:
        command = [self.program, "dev", "--data", self.folder / "dev", "--listen", address(self.port)]
        self.running["dev"] = self.processes.start("dev", command)
        self.wait_until("`pontoon dev` serves", self.serves)

    def start(self, name: str, launcher: Sequence[str], *arguments: str) -> None:
        command = [*(launcher or [self.program]), *arguments, "--config", self.config]
        self.running[name] = self.processes.start(name, command)

    def kill(self, name: str) -> None:
        kill(self.running.pop(name))

    def run_cli(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        command = [self.program, *arguments, "--config", str(self.config)]
        return subprocess.run(command, capture_output=True, text=True, check=False, timeout=2 * TIMEOUT_SECONDS)

    def cli(self, *arguments: str) -> str:
        result = self.run_cli(*arguments)
        require(result.returncode == 0, f"`pontoon {' '.join(arguments)}` failed: {result.stdout}{result.stderr}")
        return result.stdout

    def initialize(self) -> None:
        # In the background, because `init` would keep waiting for a node that was killed at its start.
        init = self.processes.start("init", [self.program, "init", "--if-new", "--config", self.config])
        self.wait_until("the cluster is created", lambda: init.poll() is not None)
        require(init.returncode == 0, f"`pontoon init` failed: {self.log('init')}")

    def serves(self) -> bool:
        try:
            with Client(self.port, timeout=10) as client:
                client.call("DBSIZE")
        except (OSError, ErrorReply):
            return False
        return True

    def require_running(self) -> None:
        for name, process in self.running.items():
            require(process.poll() is None, f"{name} exited with code {process.returncode}")

    def wait_until(self, what: str, condition: Callable[[], object]) -> None:
        """Fails early if a process exits."""

        def is_met() -> object:
            self.require_running()
            return condition()

        wait_until(what, is_met, pause=0.5, seconds=TIMEOUT_SECONDS)

    def log(self, name: str) -> str:
        return (self.folder / f"{name}.log").read_text(errors="replace")
