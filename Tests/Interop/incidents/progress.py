"""Decides when a client has recovered, and whether a cell is as expected.

`python3 progress.py` tests the decisions.
"""

import math

# A client has recovered once it has worked for this long, without an error or a longer pause.
STEADY_SECONDS, MAX_PAUSE_SECONDS = 15, 5
# The latest start of that period. redis-py takes two timeouts of 15 s to leave a silent node.
RECOVERY_SECONDS = 60


class Progress:
    """The current run of a client's successes."""

    def __init__(self):
        # The times of the run's first and last success. Other threads read them as one value.
        self.run = -math.inf, -math.inf
        self.last_error, self.has_ended = None, False
        # The time of each contender's last success.
        self.turns = {}

    def succeed(self, now, contender=""):
        """Counts a success, unless another contender of the same program has stopped."""
        self.turns[contender] = now
        if now - min(self.turns.values()) > 2 * MAX_PAUSE_SECONDS:
            return self.fail("another contender has stopped")
        first, last = self.run
        self.run = first if now - last <= MAX_PAUSE_SECONDS else now, now

    def fail(self, error, is_fatal=False):
        if not self.has_ended:
            self.run = -math.inf, -math.inf
            self.last_error, self.has_ended = error, is_fatal

    def recovery_time(self, start, now, steady_seconds=STEADY_SECONDS):
        """Returns the time from `start` until the client recovered, or `None` if it hasn't."""
        first, last = self.run
        first = max(first, start)
        is_working = not self.has_ended and now - last <= MAX_PAUSE_SECONDS
        return first - start if is_working and last - first >= steady_seconds else None


def classify(failed_phases, shared_phases):
    """Returns a cell's label, or `None` if it passed. An uppercase label fails the stage."""
    if set(failed_phases) - set(shared_phases):
        return "FAILED"
    return "control" if failed_phases else None


def test_decisions():
    def recovery_time(successes, errors=(), is_fatal=False):
        progress = Progress()
        for now in range(60):
            if now in errors:
                progress.fail("error", is_fatal)
            elif now in successes:
                progress.succeed(now)
        return progress.recovery_time(10, 60)

    assert recovery_time(range(60)) == 0
    assert recovery_time([*range(12), *range(30, 60)]) == 20
    assert recovery_time(range(60), errors=[20]) == 11
    assert recovery_time(range(60), errors=[20], is_fatal=True) is None
    assert recovery_time(range(60), errors=range(0, 60, 10)) is None
    for successes in [], range(50), range(50, 60), range(2, 60, 8):
        assert recovery_time(successes) is None
    progress = Progress()
    for now in range(26):
        progress.succeed(now, contender=now % 2 if now < 12 else 0)
    assert progress.recovery_time(0, 26) is None
    assert classify([], []) is None
    assert classify([], ["during"]) is None
    assert classify(["during"], ["during"]) == "control"
    assert classify(["during", "after"], ["during"]) == "FAILED"


if __name__ == "__main__":
    test_decisions()
