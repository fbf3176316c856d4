"""The processes of one layout, and what Pontoon and the Redis control have in common."""

import contextlib
import dataclasses
import random
import socket
import subprocess
import time

from balancer import HOST

# Below the ephemeral range, so that no client takes the port of a server that is down.
PORTS = iter(range(random.randrange(12_000, 30_000), 32_000))
EVENTS = ("leader", "reshard", "restart", "depart", "crash", "hang", "join", "move", "idle")


@dataclasses.dataclass
class Layout:
    events: tuple = EVENTS
    control: bool = False
    announced: bool = False
    replica_port: bool = False
    replicas: int = 3


def free_port():
    for port in PORTS:
        with socket.socket() as probe, contextlib.suppress(OSError):
            probe.bind((HOST, port))
            return port
    raise RuntimeError("no free port")


def address(*ports):
    return ",".join(f"{HOST}:{port}" for port in ports)


def ask(port, *commands):
    """Returns the words of the replies to inline commands, or none if the server does not answer."""
    try:
        with socket.create_connection((HOST, port), timeout=5) as connection, connection.makefile() as replies:
            connection.sendall("\r\n".join([*commands, "QUIT", ""]).encode())
            return replies.read().split()
    except OSError:
        return []


def wait_until(what, condition, pause=0.2, seconds=60):
    deadline = time.monotonic() + seconds
    while not (result := condition()):
        if time.monotonic() > deadline:
            raise TimeoutError(f"timed out waiting until {what}")
        time.sleep(pause)
    return result


class Processes(contextlib.ExitStack):
    """Starts processes with their logs in one folder, and kills them on exit."""

    def __init__(self, logs):
        super().__init__()
        self.logs = logs

    def start(self, name, command, **options):
        with (self.logs / f"{name}.log").open("a") as log:
            process = subprocess.Popen(command, **{"stdout": log, "stderr": log, **options})
        self.callback(kill, process)
        return process


def kill(process):
    process.kill()
    process.wait()
