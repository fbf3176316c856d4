"""A container as Docker makes it under cgroups v2: a memory limit, no swap, and a cgroup namespace. Only for vm-lab."""

import os
import tempfile
from pathlib import Path

MIB = 1 << 20
JOIN = 'echo $$ >"$0/cgroup.procs" && exec "$@"'
# The new mount has the container's cgroup as its root.
REMOUNT = 'umount /sys/fs/cgroup && mount -t cgroup2 -o ro none /sys/fs/cgroup && exec "$@"'


class Container:
    def __init__(self, limit_mib: int | None) -> None:
        self.limit_mib = limit_mib
        self.group = Path(tempfile.mkdtemp(dir=os.environ["PONTOON_CGROUP"]))
        # What the kernel cannot reclaim, by its name in memory.stat.
        self.peak_mib = dict.fromkeys(["anon", "sock", "shmem"], 0)
        (self.group / "memory.max").write_text(str(limit_mib * MIB) if limit_mib else "max")
        (self.group / "memory.swap.max").write_text("0")

    def launcher(self, *command: str) -> list[str]:
        """The command line that runs a command in this container."""
        return ["sh", "-c", JOIN, str(self.group), "unshare", "--cgroup", "--mount", "sh", "-c", REMOUNT, "sh", *command]

    def counters(self, file: str) -> dict[str, int]:
        return {name: int(value) for name, value in map(str.split, (self.group / file).read_text().splitlines())}

    def sample(self) -> None:
        stat = self.counters("memory.stat")
        for name, peak in self.peak_mib.items():
            self.peak_mib[name] = max(peak, stat[name] // MIB)

    def was_killed(self) -> bool:
        return self.counters("memory.events")["oom_kill"] > 0

    def describe_peaks(self) -> str:
        return ", ".join(f"{name} {peak} MiB" for name, peak in self.peak_mib.items())
