"""The failures that a library causes. Add a row only with evidence, such as the same failure with `--layouts redis`."""

import re

# Each row has regular expressions for the layout, phase, setup, workload and outcome, and then the reason.
EXEMPTIONS = [
    (".*", ".*", "go-redis/(cluster|readonly)", ".*", "doubled",
     "go-redis's cluster client resends despite MaxRetries: -1"),
    (".*", ".*", "redisson/.*", ".*", "doubled",
     "Redisson runs with its default resends"),
    ("own", "hang", "(lettuce|spring)/sentinel", ".*", "stuck",
     "Lettuce's Sentinel client stays on a hung master, as on Redis"),
    ("own|announced", "hang", "vertx/(cluster|sentinel)", ".*", "stuck",
     "Vert.x stays on a hung master, as on Redis"),
    ("own|announced", "hang", "(go-redis|asynq)/sentinel", ".*", "stuck",
     "go-redis stays on a hung master if its Sentinel hangs too, as on Redis"),
    ("own", "hang", "(go-redis|lettuce)/(cluster|readonly)", "subscriber", "stuck",
     "a subscriber of go-redis or Lettuce stays on a hung master, as on Redis"),
    ("own|replica-port", "depart|hang|move", "lettuce/(cluster|readonly)", "all-nodes", "stuck",
     "Lettuce sends SCRIPT LOAD to a listed node even if it has failed, as on Redis"),
    # README.md has the cause of the next two, and the evidence from `--layouts redis-masters`.
    ("own", "move|idle", "redisson/cluster", "subscriber|local-cache", "stuck",
     "Redisson drops a live master whose whole range has moved between two polls, as on Redis"),
    ("own", "move|idle", "redisson/cluster", "held-lock.*", "expired",
     "Redisson cannot renew its locks until it has found that master again, as on Redis"),
    ("own", "hang|hang-back", "redisson/cluster", "held-lock.*", "expired",
     "Redisson retries too late after a renewal has failed on a hung master; its locks expire on Redis too"),
]


def exemption(*finding):
    """Returns the reason why a finding is not Pontoon's fault, or None."""
    for *patterns, reason in EXEMPTIONS:
        if all(re.fullmatch(pattern, value) for pattern, value in zip(patterns, finding, strict=True)):
            return reason
    return None
