"""The `sh` blocks of the manual's page, and which of them have been executed."""

import re
import subprocess
import textwrap
from dataclasses import dataclass
from pathlib import Path

from harness import ROOT

PAGE = ROOT / "docs/operations/kubernetes.md"
PLACEHOLDERS = {"REGISTRY": "localhost"}
HEADING_OR_BLOCK = re.compile(
    r"^#+ (?P<heading>[^\n]+)|^ *```(?P<language>\w*)\n(?P<text>.*?)^ *```$", re.MULTILINE | re.DOTALL
)


@dataclass(frozen=True)
class Block:
    heading: str
    line: int
    text: str

    def commands(self):
        """Yields each command, with its placeholders substituted. Bash decides on which line a command ends."""
        text = self.text
        for placeholder, value in PLACEHOLDERS.items():
            text = re.sub(rf"\b{placeholder}\b", value, text)
        command = ""
        for line in text.splitlines(keepends=True):
            command += line
            syntax = subprocess.run(["bash", "-n", "-c", command], capture_output=True, check=False)
            if command.strip() and not syntax.stderr and not line.endswith("\\\n"):
                yield command.strip()
                command = ""
        assert not command.strip(), f"{PAGE}:{self.line}: incomplete command: {command}"


@dataclass(frozen=True)
class Manual:
    """A run's copy of the page. Executed blocks are marked by files, because each scenario is a process of its own."""

    directory: Path

    def blocks(self):
        page = (self.directory / PAGE.name).read_text()
        heading = ""
        for match in HEADING_OR_BLOCK.finditer(page):
            heading = match["heading"] or heading
            if match["language"] == "sh":
                yield Block(heading, page.count("\n", 0, match.start()) + 1, textwrap.dedent(match["text"]))

    def find(self, heading, phrase):
        found = [block for block in self.blocks() if block.heading == heading and phrase in block.text]
        assert len(found) == 1, f"{len(found)} blocks under '{heading}' contain '{phrase}', instead of one"
        return found[0]

    def record(self, block):
        self._marker(block).touch()

    def missed(self):
        return [block for block in self.blocks() if not self._marker(block).exists()]

    def _marker(self, block):
        return self.directory / f"executed-{block.line}"
