"""A memory cgroup, so that the kernel judges whether a process stays within its container. Needs root."""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

MOUNT = Path("/sys/fs/cgroup")


@contextmanager
def container(limit_bytes: int, name: str = "node") -> Iterator[list[str]]:
    """Yields the start of a command line that runs the rest in a new cgroup. Its processes must end first.

    Under cgroups v2, the parent is $PONTOON_CGROUP or the root, and must give its children the memory controller.
    """
    groups = dict(line.split(":", 2)[1:] for line in Path("/proc/self/cgroup").read_text().splitlines())
    if "memory" in groups:
        parent = MOUNT / f"memory{groups['memory']}"
        limit_file = "memory.limit_in_bytes"
    else:
        parent = Path(os.environ.get("PONTOON_CGROUP", MOUNT))
        limit_file = "memory.max"
    directory = parent / f"pontoon-capacity-{os.getpid()}-{name}"
    directory.mkdir()
    try:
        (directory / limit_file).write_text(str(limit_bytes))
        yield ["sh", "-c", 'echo $$ >"$0" && exec "$@"', str(directory / "cgroup.procs")]
    finally:
        directory.rmdir()
