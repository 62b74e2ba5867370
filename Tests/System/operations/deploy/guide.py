"""Extracts the commands from a page in Docs/operations."""

import re
from dataclasses import dataclass

from support.node_processes import ROOT


@dataclass
class Block:
    script: str
    # The text that the block's output must end with, or "" if the page shows none.
    output: str

    def check_output(self, actual):
        """Compares the output with the page, ignoring numbers."""
        expected, masked = (re.sub(r"\d+", "#", text).strip() for text in (self.output, actual))
        assert masked.endswith(expected), f"expected:\n{self.output}got:\n{actual}"

    def replacing(self, old, new):
        """Returns the block as a reader with other hosts or files would type it."""
        return Block(self.script.replace(old, new), self.output)

    def count_commands(self):
        """Counts commands, including chained and nested ones. A loop's body counts once."""
        lines = [line.strip() for line in self.script.replace("\\\n", " ").splitlines()]
        return sum(
            1 + len(re.findall(r"&&|\|\|?|;|\$\(", line))
            for line in lines
            if not re.fullmatch(r"|#.*|for .*; do|done", line)
        )


def read_sections(page):
    """Returns the shell blocks of each section that has any, by title and in order."""
    sections = {}
    for text in (ROOT / "Docs/operations" / page).read_text().split("\n## ")[1:]:
        blocks = re.findall(r"^```sh\n(.*?)^```\n(?:\n```text\n(.*?)^```)?", text, re.M | re.S)
        if blocks:
            sections[text.split("\n")[0]] = [Block(*block) for block in blocks]
    return sections


def run_blocks(blocks, shell):
    """Runs blocks in one shell, so that they share variables, and checks their output."""
    separator = "-- end of block --"
    script = "".join(f"{block.script}echo; echo '{separator}'\n" for block in blocks)
    outputs = shell(script).stdout.split(separator)[:-1]
    for block, output in zip(blocks, outputs, strict=True):
        block.check_output(output)
    return outputs
