"""Finds the programs to run. Paths are absolute, because processes run in a temporary directory."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
TARGET = ROOT / os.environ.get("CARGO_TARGET_DIR", "target")


def find_program(variable: str, default: str | Path = "") -> str:
    """Returns the program that an environment variable names, or else `default`. Exits if it is missing."""
    name = os.environ.get(variable) or str(default)
    if path := shutil.which(name):
        return os.path.abspath(path)
    problem = f"cannot run {name}: " if name else ""
    sys.exit(f"{problem}set {variable} to the program's path")


def find_pontoon(build: str | None = None) -> str:
    """Returns $PONTOON or $PONTOON_PROGRAM, or else the existing release build.

    With a Cargo profile in `build`, it behaves like the Rust tests: it prefers $PONTOON_PROGRAM, and builds by default.
    """
    for variable in ["PONTOON_PROGRAM", "PONTOON"] if build else ["PONTOON", "PONTOON_PROGRAM"]:
        if os.environ.get(variable):
            return find_program(variable)
    if build:
        subprocess.run(["cargo", "build", "--locked", "--profile", build, "--bin", "pontoon"], cwd=ROOT, check=True)
    folder = "debug" if build == "dev" else build or "release"
    return find_program("PONTOON", TARGET / folder / "pontoon")


def find_optimized_pontoon() -> str:
    """Like `find_pontoon`, for benchmarks. Exits if the build is too slow to be worth measuring."""
    program = find_pontoon()
    if "(unoptimized build)" in version(program):
        sys.exit(f"cannot measure {program}, an unoptimized build: use the program from `cargo build --release`")
    return program


def version(program: str) -> str:
    return subprocess.check_output([program, "--version"], text=True).partition("\n")[0]
