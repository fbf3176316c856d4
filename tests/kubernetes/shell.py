"""Runs commands in the lab, logs them, and waits for conditions."""

import os
import subprocess
import time

from harness import wait_until

COMMAND_SECONDS_MAX = 360
WAIT_SECONDS_MAX = 240
POLL_SECONDS = 2
STARTED = time.monotonic()
# As in an operator's terminal, a variable outlives the command that sets it.
KEEP_VARIABLES = "[ ! -e ~/variables ] || . ~/variables; set -a; trap 'export -p >~/variables' EXIT\n"


class CommandFailed(Exception):
    pass


def log(text):
    print(f"[{time.monotonic() - STARTED:3.0f} s] {text}")


def sh(command, *, check=True, quiet=False, stdin=subprocess.DEVNULL):
    """Returns the standard output."""
    if not quiet:
        log(f"$ {command}")
    # A background command would keep a pipe open.
    stdout = None if command.endswith("&") else subprocess.PIPE
    streams = {"stdin": stdin, "stdout": stdout, "stderr": subprocess.PIPE if quiet else None}
    bash = ["bash", "-euc", KEEP_VARIABLES + command]
    result = subprocess.run(bash, text=True, timeout=COMMAND_SECONDS_MAX, check=False, **streams)
    output = result.stdout or ""
    if not quiet:
        print(output, end="")
    if check and result.returncode:
        raise CommandFailed(f"`{command}` exited with code {result.returncode}. {result.stderr or ''}")
    return output.strip()


def sh_confirming(command):
    """Runs a command on a terminal, and answers its question with yes."""
    keyboard, terminal = os.openpty()
    try:
        os.write(keyboard, b"y\n")
        return sh(command, stdin=terminal)
    finally:
        os.close(keyboard)
        os.close(terminal)


def until(description, condition):
    """Polls until the condition holds. Its commands may fail meanwhile."""
    log(f"waiting until {description}")
    wait_until(description, condition, pause=POLL_SECONDS, seconds=WAIT_SECONDS_MAX, retry_on=(CommandFailed,))
