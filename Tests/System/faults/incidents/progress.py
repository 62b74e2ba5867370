"""Measures a client's interruptions, and decides whether it recovered as expected."""

import math

# A client has recovered once it has worked for this long, without an error or a longer pause.
STEADY_SECONDS, MAX_PAUSE_SECONDS = 15, 5
# The latest start of that period. redis-py takes two timeouts of 15 s to leave a silent node.
RECOVERY_SECONDS = 60


class Progress:
    """The current run of a client's successes, and the longest time between any two."""

    def __init__(self, now):
        # The times of the run's first and last success. Other threads read them as one value.
        self.run = -math.inf, -math.inf
        self.last_error, self.has_ended = None, False
        # The time of each contender's last success.
        self.turns = {}
        self.last_success, self.longest_gap = now, 0

    def succeed(self, now, contender=""):
        """Counts a success, unless another contender of the same program has stopped."""
        self.turns[contender] = now
        if now - min(self.turns.values()) > 2 * MAX_PAUSE_SECONDS:
            return self.fail("another contender has stopped")
        first, last = self.run
        self.run = first if now - last <= MAX_PAUSE_SECONDS else now, now
        self.last_success, self.longest_gap = now, max(self.longest_gap, now - self.last_success)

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
    """Returns a cell's label, or `None` if it passed. An uppercase label fails the test."""
    if set(failed_phases) - set(shared_phases):
        return "FAILED"
    return "control" if failed_phases else None
