"""The items of docs/operations/checklist.md that a program can check, on the cluster that the page has built."""

import json
import re
import shutil
import socket
import tomllib

import page
from harness import ROOT, ErrorReply
from machines import BACKUP_STORAGE

GIB = 1 << 30
NODES = ["n1", "n2", "n3"]
PROXIES = ["n1", "n2"]
UNITS = [
    *[(name, f"pontoon-node@{name}") for name in NODES],
    *[(name, "pontoon-proxy") for name in PROXIES],
    ("n3", "pontoon-backup"),
]


def read_status(ops):
    return json.loads(ops.run("pontoon status --json || true"))


class Checklist:
    def __init__(self, machines, application):
        self.machines = machines
        self.ops = machines["ops"]
        self.application = application
        self.status = read_status(self.ops)

    def check(self):
        """Fails for an item that is not listed here, so that a new one gets a check or a reason for having none."""
        checks = {
            "Every shard and the catalog": self.replicas,
            "Each proxy has its": self.proxy_zones,
            "The file has": self.placement,
            "There are [enough shards": self.shards_per_cpu,
            "Each node has a [memory limit": self.memory,
            "Data directories": self.disks,
            "All machines run NTP": "the namespaces share one clock",
            "[systemd]": self.units,
            "At least two proxies": self.load_balancer,
            "Clients reconnect": "it depends on the application",
            "Pipelines": "it depends on the application",
            "Frequent requests": "it depends on the application",
            "For cluster clients": self.announced_address,
            "The application stays": "it depends on the application",
            "`[access]` requires": self.access,
            "Each application has": self.users,
            "Firewalls": self.firewalls,
            "A [continuous backup]": self.backup,
            "The backup's [key]": self.backup_key,
            "Prometheus scrapes": self.metrics,
            "You have rehearsed": "the rehearsals follow",
        }
        assert not self.status["troubles"], self.status["troubles"]
        text = (ROOT / "docs/operations/checklist.md").read_text(encoding="utf-8")
        for item in re.findall(r"^- \[ \] (.*)", text, re.MULTILINE):
            start = next((start for start in checks if item.startswith(start)), None)
            assert start, f"tests/production/checklist.py does not know this item: {item}"
            check = checks.pop(start)
            if callable(check):
                check()
            print(f"   {start} ...: {'met' if callable(check) else f'not checked here, because {check}'}")
        assert not checks, f"the checklist has lost these items: {list(checks)}"

    def environment(self, machine, unit):
        """That of the running process."""
        text = self.machines[machine].read(f"/proc/$(cat /run/units/{unit}.pid)/environ")
        return dict(entry.split("=", 1) for entry in text.split("\0") if entry)

    def replicas(self):
        zones = {node["name"]: node["zone"] for node in self.status["nodes"] if node["alive"]}
        assert zones == page.ZONES, zones
        for shard in [self.status["catalog"], *self.status["shards"]]:
            assert shard["voters"] == len({zones[replica["node"]] for replica in shard["replicas"]}) == 3, shard
        assert not any(loss["stops"] for loss in self.status["losses"]), self.status["losses"]

    def proxy_zones(self):
        zones = {proxy["name"]: proxy["zone"] for proxy in self.status["proxies"]}
        assert zones == {name: page.ZONES[name] for name in PROXIES}, zones

    def placement(self):
        """Three nodes have no room for a repair, so the page asks for someone on call."""
        autopilot = self.status["autopilot"]
        assert autopilot["repair_after_ms"] and not autopilot["pauses"], autopilot

    def shards_per_cpu(self):
        cpus = page.figure(r"(\d+) CPUs")
        replicas = sum(shard["voters"] for shard in self.status["shards"]) / len(NODES)
        assert cpus <= replicas <= 2 * cpus, replicas

    def memory(self):
        for node in self.status["nodes"]:
            name = node["name"]
            units = [unit for machine, unit in UNITS if machine == name and unit != "pontoon-backup"]
            budgets = [int(self.environment(name, unit)["PONTOON_TOTAL_MEMORY"].removesuffix("gb")) for unit in units]
            assert sum(budgets) < page.figure(r"(\d+) GiB of memory"), budgets
            assert 0 < node["memory_limit_bytes"] < budgets[0] * GIB, node

    def disks(self):
        for node in self.status["nodes"]:
            name = node["name"]
            assert node["problem"] is None, node
            assert self.environment(name, f"pontoon-node@{name}")["PONTOON_DATA"] == f"/var/lib/pontoon/{name}"
            assert 3 * node["memory_limit_bytes"] + GIB <= page.figure(r"disk of (\d+) GiB") * GIB, node

    def units(self):
        for name, unit in UNITS:
            machine = self.machines[name]
            machine.run(f"systemctl is-enabled {unit}; systemctl is-active {unit}")
            machine.run(f"grep -x Restart=on-failure /lib/systemd/system/{re.sub('@.*', '@', unit)}.service")
            if shutil.which("systemd-analyze"):
                # It reports a misspelled setting, but exits with code 0.
                complaints = machine.run(f"systemd-analyze verify --man=no {unit}.service 2>&1")
                assert "pontoon" not in complaints, complaints

    def load_balancer(self):
        config = self.machines["lb"].read("/etc/haproxy/haproxy.cfg")
        assert "option httpchk GET /readyz" in config
        interval, failures = map(int, re.search(r"inter (\d+)s fall (\d+)", config).groups())
        for name in PROXIES:
            assert int(self.environment(name, "pontoon-proxy")["PONTOON_DRAIN_DELAY_MS"]) > 1000 * interval * failures
        self.application.wait_until_balanced()

    def announced_address(self):
        endpoint = {"host": page.ADDRESSES["lb"], "port": 6379, "is_announced": True}
        assert [proxy["endpoint"] for proxy in self.status["proxies"]] == [endpoint] * 2, self.status["proxies"]

    def access(self):
        required = {"clients": "tls", "links": "secret"}
        tls = self.status["tls"]
        assert tls["access"] == required and tls["links"] == tls["links_secured"], tls
        for name in [*NODES, "ops"]:
            assert tomllib.loads(self.machines[name].read("/etc/pontoon/shards.toml"))["access"] == required
            exposed = self.machines[name].run("find /etc/pontoon ! -name '*.env' -perm /o=rwx,g=w")
            assert not exposed, f"on {name}, the modes of these files are too wide:\n{exposed}"
        with self.application.connect(login=False, tls=False) as client:
            expect_error(client, "GET shop:1", "ERR this server accepts only TLS")

    def users(self):
        assert not self.status["logins"]["open"], self.status["logins"]
        with self.application.connect(login=False) as client:
            expect_error(client, "GET shop:1", "NOAUTH")
        with self.application.connect() as client:
            expect_error(client, "CONFIG SET maxmemory 1gb", "NOPERM")

    def firewalls(self):
        """The application reaches no port that a node's machine listens on."""
        for name in NODES:
            machine = self.machines[name]
            machine.run("systemctl is-enabled nftables")
            ports = [int(line.split()[3].rpartition(":")[2]) for line in machine.run("ss -Hltn").splitlines()]
            assert ports
            for port in ports:
                with socket.socket() as probe:
                    probe.settimeout(0.3)
                    assert probe.connect_ex((machine.address, port)), f"port {port} of {name} is open to applications"

    def backup(self):
        [backup] = self.status["backups"]
        assert backup["destination"].startswith(BACKUP_STORAGE) and backup["state"] == "running", backup

    def backup_key(self):
        assert self.ops.read("/etc/pontoon/backup.key") == self.machines["n3"].read("/etc/pontoon/backup.key")
        without_key = f"env -u PONTOON_BACKUP_KEY_FILE pontoon backup {BACKUP_STORAGE}/production --check"
        assert "the backup is encrypted" in self.ops.run(f"{without_key} 2>&1 || true")

    def metrics(self):
        """Fetches the targets as Prometheus would."""
        config = self.ops.read("/etc/prometheus/prometheus.yml")
        self.ops.read(re.search(r"rule_files: \[(.*)\]", config)[1])
        targets = re.findall(r"targets: \[(.*)\]", config)[-1].split(", ")
        expected = {f"{page.ADDRESSES[name]}:9001": "node" for name in NODES}
        expected |= {f"{page.ADDRESSES[name]}:9379": "proxy" for name in PROXIES}
        assert set(targets) == set(expected), targets
        for target, kind in expected.items():
            assert f"pontoon_{kind}_" in self.ops.run(f"curl -fsS http://{target}/metrics")


def expect_error(client, command, start):
    [reply] = client.pipeline([command], check=False)
    assert isinstance(reply, ErrorReply) and str(reply).startswith(start), f"{command}: {reply}"
