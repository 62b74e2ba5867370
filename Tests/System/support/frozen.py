"""Lists of interfaces that may grow, but never lose or change a line."""

import os
from pathlib import Path

DIRECTORY = Path(__file__).resolve().parents[2] / "Compatibility/Interfaces"


def compare(name, lines):
    """Returns the differences between an interface and its list, as messages.

    With ROOST_REWRITE=1, new lines are added to the list. Missing lines are always reported.
    """
    path, current = DIRECTORY / f"{name}.txt", set(lines)
    listed = set(path.read_text().splitlines())
    if os.environ.get("ROOST_REWRITE") == "1":
        listed |= current
        path.write_text("".join(line + "\n" for line in sorted(listed)))
    return [f"{name}: breaking change, missing: {line}" for line in sorted(listed - current)] + [
        f"{name}: new, set ROOST_REWRITE=1 to freeze: {line}" for line in sorted(current - listed)
    ]
