"""Fixtures for the tests that call the client in their own process."""

import pytest

from .helpers import LossyClient, connect, hiding_settings


@pytest.fixture(autouse=True)
def roost_home(tmp_path):
    """An empty ROOST_HOME, in an environment without the caller's other settings."""
    with hiding_settings(tmp_path):
        yield tmp_path


@pytest.fixture
def limited_access(nodes, access):
    """The application's access. If the setup has users, it covers only `app/`."""
    return nodes.user_access("limited", "write app/", "lock app/") if access.user else access


@pytest.fixture
def client(limited_access):
    """A client that loses some of its responses."""
    with connect(limited_access, LossyClient) as client:
        yield client
    assert client.lost_count > 0, "no response was dropped"
