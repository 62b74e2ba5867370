"""The steps that the tests of several protocols share."""

import contextlib
import fnmatch

from support.node_processes import spawn, wait_until
from support.programs import run

ETCDCTL = ["etcdctl", "--dial-timeout=60s", "--command-timeout=60s"]


def output_of(*command, **options):
    """Runs a command as `run` does, and removes the final newlines as a shell does."""
    __tracebackhide__ = True
    return run(*command, **options).rstrip("\n")


def assert_matches(output, glob):
    __tracebackhide__ = True
    assert fnmatch.fnmatchcase(output, glob), f"expected {glob}, got:\n{output}"


@contextlib.contextmanager
def in_background(command, path):
    """Runs a command that doesn't end by itself, and writes its output and errors to a file."""
    with path.open("w") as file, spawn(command, stdout=file, stderr=file) as process:
        try:
            yield process
        finally:
            process.kill()


def kill_as_leader(nodes, index):
    """Kills a node that was the leader. It is reinstated first, in case it has lost an election."""

    def reinstate():
        nodes.kvctl("member", "lead", str(index + 1))
        return True

    wait_until(reinstate, f"node {index + 1} to lead", ignoring=[AssertionError])
    nodes.kill(index)
