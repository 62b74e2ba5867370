"""A cluster that the tests of kvctl share, because most of them only need one to be there."""

import contextlib
import functools

import pytest

from support.node_processes import STABLE_LEADER
from support.prerequisites import require
from support.setups import SetupCluster


@pytest.fixture(scope="package")
def cluster_of_setup():
    with contextlib.ExitStack() as stack:
        yield functools.cache(lambda setup: stack.enter_context(SetupCluster(setup, STABLE_LEADER)))


@pytest.fixture
def shared_nodes(setup, cluster_of_setup):
    """A running cluster, which may have other tests' keys. A test must leave it healthy."""
    if setup.is_production:
        require("haproxy")
    return cluster_of_setup(setup)
