"""Reads the programs' reports, and decides which are failures."""

import collections
import dataclasses
import queue
import threading
import time

from exemptions import exemption

RECOVERY_SECONDS = 30
START_SECONDS = 120
# Well below the 30 s for which a departed proxy stays listed, so that its entry cannot be what a client waits for.
DEPARTURE_SECONDS = 20
# The first round to end after an event may have begun before it.
ROUNDS = 2


@dataclasses.dataclass
class Workload:
    rounds: int = 0
    done: bool = False
    error: str = "no reply"


class Judge:
    def __init__(self, layout, setups, log):
        self.layout = layout
        self.log = log
        self.failures = 0
        self.reports = queue.SimpleQueue()
        self.workloads = collections.defaultdict(Workload, {(setup, "connect"): Workload() for setup in setups})

    def follow(self, process):
        def read():
            for line in process.stdout:
                self.reports.put((time.monotonic(), time.strftime("%T"), line))

        threading.Thread(target=read, daemon=True).start()

    def await_recovery(self, phase):
        start = time.monotonic()
        limit = {"start": START_SECONDS, "depart": DEPARTURE_SECONDS}.get(phase, RECOVERY_SECONDS)
        findings = {}
        for workload in self.workloads.values():
            workload.rounds = 0
        while time.monotonic() - start < limit:
            time.sleep(0.2)
            self.read_reports(phase, start, findings)
            if all(exemption(self.layout, phase, *key, "stuck") for key in self.pending()):
                break
        for key in self.pending():
            findings[*key, "stuck"] = self.workloads[key].error
            # A workload that never worked would only repeat this failure in every phase.
            self.workloads[key].done = phase == "start"
        print(f"{self.layout} {phase}: {len(self.workloads)} workloads, waited {time.monotonic() - start:.0f} s")
        self.print_findings(phase, findings)

    def pending(self):
        return [key for key, workload in self.workloads.items() if not workload.done and workload.rounds < ROUNDS]

    def read_reports(self, phase, start, findings):
        while not self.reports.empty():
            received, clock, line = self.reports.get()
            self.log.write(f"{clock}\t{phase}\t{line}")
            fields = line.rstrip("\n").split("\t")
            if len(fields) != 4:
                continue
            setup, name, outcome, detail = fields
            workload = self.workloads[setup, name]
            if outcome == "ok":
                workload.rounds += received > start
            elif outcome == "error":
                workload.rounds = 0
                workload.error = detail
            if outcome in ("done", "failed"):
                workload.done = True
            if outcome not in ("begin", "ok", "error", "done"):
                findings[setup, name, outcome] = detail
        self.log.flush()

    def print_findings(self, phase, findings):
        exempt = collections.defaultdict(set)
        for (setup, workload, outcome), detail in sorted(findings.items()):
            if reason := exemption(self.layout, phase, setup, workload, outcome):
                exempt[reason].add(setup)
            else:
                self.failures += 1
                print(f"  FAILED {setup} {workload} {outcome}: {detail[:160]}")
        for reason, setups in exempt.items():
            print(f"  exempt {', '.join(sorted(setups))}: {reason}")
