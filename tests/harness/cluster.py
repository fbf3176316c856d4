"""A Pontoon cluster of local processes: its `shards.toml`, nodes, proxies and command line."""

import json
import ssl
import subprocess
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Any

from .processes import Argument, ProcessError, Processes, Server, address


def table(header: str, /, **keys: object) -> str:
    """A TOML table. For an element of an array of tables, put the header in brackets."""
    return f"[{header}]\n" + "".join(f"{key} = {json.dumps(value)}\n" for key, value in keys.items())


def shard(name: str, nodes: Iterable[str], **keys: object) -> str:
    return table("[shard]", name=name, nodes=list(nodes), **keys)


class Cluster(Processes):
    """Starts nothing by itself. `options` are those of `Processes`.

    A `launcher` is the command that stands for `pontoon` in one process, such as `["taskset", "-c", "0", program]`.
    """

    def __init__(self, program: str, **options: Any) -> None:
        super().__init__(**options)
        self.program = program
        self.config = self.directory / "shards.toml"
        self.environment["PONTOON_CONFIG"] = str(self.config)
        self.config_version = 0
        self.nodes: dict[str, Server] = {}
        self._node_tables: dict[str, str] = {}
        self._proxies: list[Server] = []

    @property
    def proxies(self) -> list[Server]:
        """Those that should be running."""
        return [proxy for proxy in self._proxies if proxy in self.servers]

    def bootstrap(self, node_count: int, tables: Iterable[str], *node_flags: Argument) -> None:
        """Creates a cluster of the nodes `n1`, `n2` and so on, without a proxy."""
        for number in range(1, node_count + 1):
            self.add_node(f"n{number}")
        self.write_config(tables)
        for name in self.nodes:
            self.start_node(name, *node_flags)
        self.init()

    def add_node(self, name: str, **keys: object) -> Server:
        """Declares a node for the next `write_config`. `keys` go into its table, and may replace `addr`."""
        node = self.nodes[name] = Server(self, name)
        self._node_tables[name] = table("[node]", **{"name": name, "addr": node.address, **keys})
        return node

    def write_config(self, tables: Iterable[str]) -> None:
        """Writes the next version, with `tables` and all of `nodes`. Running processes never see a partial file."""
        self.config_version += 1
        parts = [f"version = {self.config_version}\n", *tables, *(self._node_tables[name] for name in self.nodes)]
        draft = self.config.with_suffix(".draft")
        draft.write_text("\n".join(parts), encoding="utf-8")
        draft.replace(self.config)

    def start_node(
        self, name: str, *flags: Argument, launcher: Sequence[Argument] = (), data: Path | None = None
    ) -> Server:
        """Starts or restarts a declared node, and does not wait for it."""
        node = self.nodes[name]
        self._start(node, launcher, "node", "--name", name, "--data", data or self.directory / name, *flags)
        return node

    def start_proxy(
        self,
        *flags: Argument,
        name: str | None = None,
        port: int | None = None,
        launcher: Sequence[Argument] = (),
        tls: ssl.SSLContext | None = None,
        login: Sequence[str] = (),
    ) -> Server:
        """Returns once the proxy serves. `name` names only its log. `tls` and `login` are for its clients."""
        proxy = Server(self, name or f"proxy{len(self._proxies) + 1}", port)
        proxy.tls = tls
        proxy.login = login
        self._proxies.append(proxy)
        self._start(proxy, launcher, "proxy", "--listen", proxy.address, *flags)
        proxy.wait_until_serving()
        return proxy

    def _start(self, server: Server, launcher: Sequence[Argument], *arguments: Argument) -> None:
        server.start(*(launcher or [self.program]), *arguments, "--admin-listen", address(server.admin_port))

    def init(self) -> None:
        """Returns once the cluster exists and each shard has a leader."""
        # In the background, because `init` would keep waiting for a node that has exited.
        process = self.spawn("init", [self.program, "init", "--if-new"])
        self.wait_until("the cluster is created", lambda: process.poll() is not None)
        if process.returncode:
            raise ProcessError(f"`pontoon init` failed: {self.log('init').strip()}")

    def cli(self, *arguments: Argument, check: bool = True, **options: Any) -> subprocess.CompletedProcess[str]:
        return self.run(self.program, *arguments, check=check, **options)

    def json(self, *arguments: Argument) -> Any:
        """Runs a command with `--json`. Fails only without output, because an exit code may be part of the result."""
        result = self.cli(*arguments, "--json", check=False)
        if not result.stdout:
            raise ProcessError(f"`pontoon {arguments[0]}` failed: {result.stderr.strip()}")
        return json.loads(result.stdout)

    def wait_until_settled(self) -> None:
        self.cli("status", "--watch", "--until-settled")
