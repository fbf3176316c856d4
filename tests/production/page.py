"""Reads the machines, files and commands of docs/operations/production.md."""

import re
from dataclasses import dataclass, field

from harness import ROOT

TEXT = (ROOT / "docs/operations/production.md").read_text(encoding="utf-8")
ADDRESSES = dict(re.findall(r"^\| `(\w+)` \| ([\d.]+) \|", TEXT, re.MULTILINE))
ZONES = dict(re.findall(r"^\| `(\w+)` \| [\d.]+ \| `(\S+)` \|", TEXT, re.MULTILINE))


@dataclass
class Block:
    """A file, or commands if it has no path. `expected` has the lines of the `text` block that follows it."""

    section: str
    machines: list[str]
    path: str | None
    text: str
    expected: list[str] = field(default_factory=list)

    def user(self):
        """The user whose password the commands ask for, if any."""
        match = re.search(r"--user (\w+) --askpass", self.text)
        return match and match[1]

    def check(self, output):
        for line in self.expected:
            pattern = ".*".join(map(re.escape, line.split("...")))
            assert re.search(f"^{pattern}$", output, re.MULTILINE), f"{self.text}prints no `{line}`:\n{output}"


def blocks():
    """Every block must start with `# On MACHINES` or `# PATH on MACHINES`, so that none goes untested."""
    found = []
    section = ""
    for match in re.finditer(r"^## (?:\d+\. )?([^\n]+)|^```(\w*)\n(.*?)^```", TEXT, re.MULTILINE | re.DOTALL):
        heading, language, text = match.groups()
        if heading:
            section = heading
        elif language == "text":
            found[-1].expected = text.splitlines()
        else:
            label = re.match(r"# (?:On|(\S+) on) (.+)", text)
            assert label, f"this block names no machine:\n{text}"
            found.append(Block(section, re.split(", | and ", label[2]), label[1], text))
    return found


def passwords(output):
    """Those that `pontoon setup` has printed, by user."""
    return dict(re.findall(r"^  (\w+) +([0-9a-f]{64})$", output, re.MULTILINE))


def command(start):
    """A command in the prose."""
    match = re.search(f"`({start} [^`]+)`", TEXT)
    assert match, f"the page has no `{start}`"
    return match[1]


def figure(pattern):
    """A number in the prose."""
    match = re.search(pattern, TEXT)
    assert match, f"the page has no `{pattern}`"
    return int(match[1])
