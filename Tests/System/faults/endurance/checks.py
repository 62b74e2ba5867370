"""Checks of a run's history and of its resource use."""

import collections
import math
import statistics
from typing import NamedTuple

# The values of `Call.outcome`.
DONE, REJECTED, UNKNOWN = "done", "rejected", "unknown"


class Call(NamedTuple):
    """A read or a write. `tag` identifies the value, and is `None` for a missing key."""

    protocol: str
    is_write: bool
    key: str
    tag: str | None
    start: float
    end: float
    outcome: str = DONE


class Change(NamedTuple):
    """An event of a watch."""

    revision: int
    key: str
    version: int
    tag: str


def check_history(calls, changes):
    """Checks that the calls are linearizable, with the writes in the order that a watch saw."""
    writes = {(call.key, call.tag): call for call in calls if call.is_write}
    positions, versions, revision = {}, collections.Counter(), 0
    for change in changes:
        value = change.key, change.tag
        versions[change.key] += 1
        assert change.revision > revision, f"out of order: {change}"
        assert change.version == versions[change.key], f"gap before {change}"
        assert value not in positions, f"applied twice: {change}"
        assert value in writes, f"never written: {change}"
        assert writes[value].outcome != REJECTED, f"rejected but applied: {writes[value]}"
        positions[value] = revision = change.revision

    # A read follows the write of its value. Reads of the same value can go in any order.
    ordered = []
    for call in calls:
        position = 0 if call.tag is None else positions.get((call.key, call.tag))
        if position is None:
            assert call.outcome != DONE, f"lost: {call}"
        else:
            ordered.append((position, not call.is_write, call.start, call))
    latest_starts = collections.defaultdict(lambda: -math.inf)
    for *_, call in sorted(ordered):
        # A write with an unknown outcome may take effect after its call has ended.
        if call.outcome == DONE:
            assert call.end >= latest_starts[call.key], f"a later call didn't see {call}"
        latest_starts[call.key] = max(latest_starts[call.key], call.start)


def check_growth(name, samples, tolerance):
    """Compares the last third of the samples with the middle third. The first is the warm-up."""
    third = len(samples) // 3
    growth = statistics.median(samples[-third:]) - statistics.median(samples[-2 * third : -third])
    assert growth <= tolerance, f"{name} keeps growing: {samples}"
