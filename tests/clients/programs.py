"""Where the programs under test and their logs are."""

import os
import shutil
import subprocess
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
TARGET = ROOT / os.environ.get("CARGO_TARGET_DIR", "target")
OUT = TARGET / "clients"


def build_pontoon():
    if program := os.environ.get("PONTOON_PROGRAM"):
        return program
    subprocess.run(["cargo", "build", "--locked", "--bin", "pontoon"], cwd=ROOT, check=True)
    return TARGET / "debug/pontoon"


def java(main_class):
    classpath = f"{OUT / 'classes'}:{(OUT / 'classpath').read_text()}"
    return [OUT / "java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Xmx1g", "-cp", classpath, main_class]


def empty_logs(name):
    logs = OUT / "logs" / name
    shutil.rmtree(logs, ignore_errors=True)
    logs.mkdir(parents=True)
    return logs
