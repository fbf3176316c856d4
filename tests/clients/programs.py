"""Where the client programs and their logs are."""

import shutil

from harness import TARGET

OUT = TARGET / "clients"


def java(main_class):
    classpath = f"{OUT / 'classes'}:{(OUT / 'classpath').read_text()}"
    return [OUT / "java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Xmx1g", "-cp", classpath, main_class]


def empty_logs(name):
    logs = OUT / "logs" / name
    shutil.rmtree(logs, ignore_errors=True)
    logs.mkdir(parents=True)
    return logs
