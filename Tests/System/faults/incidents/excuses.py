"""The failures that don't fail the test, as tuples of a phase, a client, and an incident."""

import re
from pathlib import Path

from .applications import CLIENTS
from .incidents import INCIDENTS

CONTROL_FAILURES = Path(__file__).with_name("control-failures.txt")
# Redis clients have no control. See "Clients of a slow member" in Docs/reference/FAILURES.md.
LIMITATIONS = {
    ("during", client, incident)
    for client in ("redis-lock", "redis-worker")
    for incident in ("follower-disk-slow", "slow-link-large-writes", "slow-link-small-writes")
}


def read_control_failures():
    """Returns the first three words of each line of the form `PHASE CLIENT INCIDENT: reason`."""
    entries = set()
    for line in CONTROL_FAILURES.read_text().splitlines():
        if line and not line.startswith("#"):
            match = re.fullmatch(r"(during|after) (\S+) (\S+): \S.*", line)
            is_valid = match and match[2] in CLIENTS and match[3] in INCIDENTS
            assert is_valid, f"{CONTROL_FAILURES}: invalid entry: {line}"
            entries.add(match.groups())
    return entries


def read_excuses():
    return read_control_failures() | LIMITATIONS
