"""Tests the decisions on which the results of the incidents depend."""

from .progress import Progress, classify


def follow(successes, errors=(), is_fatal=False):
    progress = Progress(0)
    for now in range(60):
        if now in errors:
            progress.fail("error", is_fatal)
        elif now in successes:
            progress.succeed(now)
    return progress


def recovery_time(successes, errors=(), is_fatal=False):
    return follow(successes, errors, is_fatal).recovery_time(10, 60)


def test_longest_gap_includes_errors_and_short_pauses():
    assert follow(range(60)).longest_gap == 1
    assert follow([*range(12), *range(15, 60)]).longest_gap == 4
    assert follow(range(60), errors=[*range(5, 12), 30]).longest_gap == 8
    assert follow(range(20, 60)).longest_gap == 20


def test_recovery_time_ends_after_last_pause_or_error():
    assert recovery_time(range(60)) == 0
    assert recovery_time([*range(12), *range(30, 60)]) == 20
    assert recovery_time(range(60), errors=[20]) == 11


def test_recovery_requires_steady_progress():
    assert recovery_time(range(60), errors=[20], is_fatal=True) is None
    assert recovery_time(range(60), errors=range(0, 60, 10)) is None
    for successes in [], range(50), range(50, 60), range(2, 60, 8):
        assert recovery_time(successes) is None


def test_recovery_requires_progress_of_every_contender():
    progress = Progress(0)
    for now in range(26):
        progress.succeed(now, contender=now % 2 if now < 12 else 0)
    assert progress.recovery_time(0, 26) is None


def test_excuses_only_phases_that_fail_with_control():
    assert classify([], []) is None
    assert classify([], ["during"]) is None
    assert classify(["during"], ["during"]) == "control"
    assert classify(["during", "after"], ["during"]) == "FAILED"
