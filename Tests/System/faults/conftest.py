"""The fixtures that several kinds of fault tests share."""

import resource
import shutil
import tempfile
from pathlib import Path

import pytest

from support.node_processes import BIN


@pytest.fixture
def bin_copy():
    """A directory with copies of kvd and kvctl, which a build can't replace during a long test."""
    with tempfile.TemporaryDirectory(prefix="roost-bin-") as directory:
        for name in "kvd", "kvctl":
            shutil.copy(BIN / name, directory)
        yield Path(directory)


@pytest.fixture
def max_descriptors():
    """Lets the test and the processes that it starts open as many files as the system allows."""
    soft_limit, hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard_limit, hard_limit))
    yield
    resource.setrlimit(resource.RLIMIT_NOFILE, (soft_limit, hard_limit))
