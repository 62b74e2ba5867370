"""Verifies that each of the endurance test's checks can fail."""

import pytest

from .checks import REJECTED, UNKNOWN, Call, Change, check_growth, check_history

A, B = Call("", True, "k", "a", 0, 1), Call("", True, "k", "b", 2, 3)
READ = Call("", False, "k", "a", 4, 5)
FIRST, SECOND = Change(1, "k", 1, "a"), Change(2, "k", 2, "b")
# The expected message, the calls, and the changes.
INVALID_HISTORIES = {
    "lost-write": ("lost", [A, B], [FIRST]),
    "gap": ("gap", [A, B], [SECOND]),
    "out-of-order": ("out of order", [A], [FIRST, FIRST]),
    "applied-twice": ("applied twice", [A], [FIRST, SECOND._replace(tag="a")]),
    "never-written": ("never written", [A], [FIRST, SECOND]),
    "rejected-but-applied": ("rejected but applied", [A._replace(outcome=REJECTED)], [FIRST]),
    "stale-read": ("didn't see", [A, B, READ], [FIRST, SECOND]),
    "missing-key": ("didn't see", [A, READ._replace(tag=None)], [FIRST]),
    "swapped-writes": ("didn't see", [A, B], [FIRST._replace(tag="b"), SECOND._replace(tag="a")]),
}


def test_history_check_accepts_late_write_with_unknown_outcome():
    check_history([A, B._replace(outcome=UNKNOWN), READ], [FIRST, SECOND])


@pytest.mark.parametrize("name", INVALID_HISTORIES)
def test_history_check_rejects_invalid_history(name):
    message, calls, changes = INVALID_HISTORIES[name]
    with pytest.raises(AssertionError, match=message):
        check_history(calls, changes)


def test_growth_check_accepts_plateau_but_rejects_leak():
    check_growth("plateau", [1, 5, 9, 9, 8, 9, 30, 9, 9], 2)
    with pytest.raises(AssertionError, match="keeps growing"):
        check_growth("leak", list(range(9)), 2)
