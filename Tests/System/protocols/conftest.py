"""The fixtures that the tests of several protocols share."""

import random
import shlex
from concurrent.futures import ThreadPoolExecutor

import pytest

from support.node_processes import ROOT


@pytest.fixture
def choose_seed(request):
    """A function that returns --seed, or else its default, or else a random seed.

    It prints the command that repeats the test, which includes the values of the named options.
    """

    def choose(default=None, options=()):
        seed = request.config.getoption("seed")
        if seed is None:
            seed = random.randrange(1 << 32) if default is None else default
        test = f"{request.path.relative_to(ROOT)}::{request.node.name}"
        command = ["pytest", test, "-m", "", "--setup", "all", "--seed", str(seed)]
        for option in options:
            command += [option, str(request.config.getoption(option))]
        print(f"to reproduce: {shlex.join(command)}", flush=True)
        return seed

    return choose


@pytest.fixture
def pool():
    """Threads for clients. Those that outlive a failed test end when their connections do."""
    pool = ThreadPoolExecutor(8)
    yield pool
    pool.shutdown(wait=False, cancel_futures=True)
