"""Machines made of network, mount and host name namespaces, on a bridge in the test's own network namespace.

Each has private layers over /etc and /usr, and its own /var and /run, so that nothing changes the real machine.
"""

import select
import shlex
import shutil
import subprocess
from pathlib import Path

import page
from harness import ROOT, ProcessError

# The test itself plays the application, at this address.
APPLICATION = "10.0.0.100"
BACKUP_STORAGE = "/var/lib/pontoon-backup"
PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"

# The layers are in a tmpfs, because a container's own overlay cannot hold them.
BOOT = """
hostname {name}
mount -t tmpfs layers {directory}/layers
for top in etc usr; do
  mkdir {directory}/layers/$top {directory}/layers/$top.work
  mount -t overlay overlay -o lowerdir=/$top,upperdir={directory}/layers/$top,workdir={directory}/layers/$top.work /$top
done
rm -rf /etc/pontoon /etc/hosts /etc/profile.d/pontoon.sh /usr/bin/pontoon /usr/local/bin/pontoon
cp {shared}/hosts /etc/hosts
install -m 755 {root}/tests/production/stubs/* /usr/local/bin

install -D -m 644 -t /usr/share/pontoon {root}/packaging/debian/shards.toml {root}/packaging/debian/postinst
install -D -m 644 -t /usr/share/doc/pontoon/examples/prometheus {root}/packaging/prometheus/*.yml
for unit in {root}/packaging/debian/*.service; do
  cat "$unit" {root}/packaging/debian/all-units.conf >"/usr/lib/systemd/system/${{unit##*/}}"
done
# The page must not need it.
rm -f /usr/bin/openssl
touch /usr/bin/pontoon pontoon_0_all.deb
mount --bind -o ro {program} /usr/bin/pontoon

mkdir -p {directory}/var/lib/haproxy {directory}/var/log {directory}/var/tmp
mount --bind {logs} {directory}/var/log
mount --rbind {directory}/var /var
mount -t tmpfs -o mode=755 run /run
mkdir /run/machines
mount --bind {shared}/machines /run/machines
echo $$ >/run/machines/{name}
"""


class Machine:
    """Has one shell, which keeps its variables and jobs between commands, and exits at the first failure."""

    def __init__(self, processes, name, program):
        self.name = name
        self.address = page.ADDRESSES[name]
        self.processes = processes
        # By user, from the last `pontoon setup` on this machine.
        self.passwords = {}
        self.directory = processes.directory / name
        self.home = self.directory / "home"
        self.home.mkdir(parents=True)
        (self.directory / "layers").mkdir()
        logs = processes.logs / name
        logs.mkdir()
        bash = ["bash", "-eu", "-o", "pipefail", "-O", "expand_aliases"]
        self.shell = processes.spawn(
            name,
            ["unshare", "--net", "--mount", "--uts", "env", "-i", f"PATH={PATH}", f"HOME={self.home}", *bash],
            cwd=self.home,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
        )
        paths = {"directory": self.directory, "shared": processes.directory, "logs": logs}
        paths |= {"root": ROOT, "program": program}
        self.run(BOOT.format(name=name, **{key: shlex.quote(str(path)) for key, path in paths.items()}))
        processes.run("ip", "link", "add", name, "type", "veth", "peer", "name", "eth0", "netns", self.shell.pid)
        processes.run("ip", "link", "set", name, "master", "switch", "up")
        self.run(f"ip link set lo up; ip address add {self.address}/24 dev eth0; ip link set eth0 up")

    def run(self, commands, typed=""):
        """Returns the standard output. `typed` is the standard input, and errors go to the machine's log."""
        script = self.directory / "commands"
        output = self.directory / "output"
        keyboard = self.directory / "keyboard"
        script.write_text(commands, encoding="utf-8")
        keyboard.write_text(typed, encoding="utf-8")
        # A new file, because a background job may still have the last one open.
        output.unlink(missing_ok=True)
        line = ". {} <{} >{}; echo\n".format(*(shlex.quote(str(path)) for path in [script, keyboard, output]))
        self.shell.stdin.write(line.encode())
        self.shell.stdin.flush()
        has_ended = select.select([self.shell.stdout], [], [], self.processes.timeout)[0]
        has_succeeded = has_ended and self.shell.stdout.readline()
        printed = output.read_text(encoding="utf-8")
        if not has_succeeded:
            outcome = "failed" if has_ended else "timed out"
            errors = self.processes.log_tail(self.name)
            raise ProcessError(f"on {self.name}, this {outcome}:\n{commands}\n{printed}{errors}")
        return printed

    def write(self, path, text):
        self.run(f"mkdir -p $(dirname {path})\nprintf %s {shlex.quote(text)} >{path}")

    def read(self, path):
        return self.run(f"cat {path}")

    def mount_backup_storage(self, options):
        storage = shlex.quote(str(self.processes.directory / "storage"))
        self.run(f"mkdir {BACKUP_STORAGE}; mount --bind -o {options} {storage} {BACKUP_STORAGE}")


def boot(processes, program):
    """Returns the page's machines by name, as they are before its first step."""
    shared = processes.directory
    (shared / "machines").mkdir()
    (shared / "storage").mkdir()
    hosts = {"localhost": "127.0.0.1", **page.ADDRESSES}
    (shared / "hosts").write_text("".join(f"{address} {name}\n" for name, address in hosts.items()))
    # A copy, which the user `pontoon` may run whatever the mode of the original.
    installed = Path(shutil.copyfile(program, shared / "pontoon"))
    installed.chmod(0o755)
    processes.run("ip", "link", "add", "name", "switch", "up", "type", "bridge")
    processes.run("ip", "address", "add", f"{APPLICATION}/24", "dev", "switch")
    machines = {name: Machine(processes, name, installed) for name in page.ADDRESSES}
    machines["n3"].mount_backup_storage("rw")
    machines["ops"].mount_backup_storage("ro")
    return machines
