"""The options, markers, and fixtures of the system tests. See Docs/CONTRIBUTING.md."""

import contextlib
import os
import signal
from pathlib import Path

import pytest

# Failed assertions in helper modules should show their values too.
pytest.register_assert_rewrite("support", "protocols", "clients", "operations", "faults")
# This must precede the import of node_processes, which copies the environment.
os.environ["PATH"] += f":/usr/sbin:{Path(__file__).resolve().parents[2]}/.build/ci-tools/bin"

from support.node_processes import STABLE_LEADER, Servers
from support.prerequisites import require, require_root
from support.setups import SETUPS, SetupCluster

pytest_plugins = ["support.subprocess_plugin"]


def pytest_addoption(parser):
    group = parser.getgroup("roost")
    group.addoption(
        "--setup",
        choices=[*SETUPS, "all"],
        default="plain",
        help="the setup of the clusters (default: plain)",
    )
    group.addoption(
        "--record-release",
        action="store_true",
        help="add this version's fixtures to Tests/Compatibility/Releases",
    )
    for flag in "--incidents", "--incident-clients":
        group.addoption(flag, default="*", help="comma-separated names or globs (default: all)")
    group.addoption("--incident-control", choices=["etcd"], help="a server to replace Roost")
    group.addoption("--incident-jobs", type=int, default=2, help="incidents at a time (default: 2)")
    group.addoption(
        "--endurance-minutes",
        type=float,
        default=120,
        help="a shorter run scrubs more often, and doesn't check for growth (default: 120)",
    )
    group.addoption(
        "--edited",
        action="store_true",
        help="load the dashboard's source files instead of the copies embedded in kvd",
    )
    group.addoption(
        "--pictures",
        type=Path,
        metavar="DIR",
        help="save screenshots of the dashboard's views (desktop and phone, light and dark)",
    )
    group.addoption(
        "--seed",
        type=int,
        help="the seed of randomized tests (default: fixed in short tests, random in nightly ones)",
    )
    group.addoption(
        "--etcd-calls",
        type=int,
        default=100_000,
        help="the length of the long comparison with etcd (default: 100000; a quarter with auth)",
    )
    group.addoption(
        "--redis-commands",
        type=int,
        default=100_000,
        help="the length of the long comparison with Redis (default: 100000)",
    )
    group.addoption("--redis-round", type=int, help="run only this round of a Redis comparison")


def pytest_configure():
    # Clean up as for Ctrl-C, unless the signal is ignored, as it is under nohup.
    for number in signal.SIGTERM, signal.SIGHUP:
        if signal.getsignal(number) != signal.SIG_IGN:
            signal.signal(number, signal.default_int_handler)


def pytest_report_header(config):
    expression = config.getoption("markexpr")
    return f"markers: {expression} (-m '' selects all)" if expression else []


def pytest_generate_tests(metafunc):
    """Runs a test in the selected setups, or in its first one if it supports none of them."""
    if "setup" not in metafunc.fixturenames:
        return
    marker = metafunc.definition.get_closest_marker("setups")
    supported = marker.args if marker else list(SETUPS)
    selected = metafunc.config.getoption("setup")
    names = [name for name in supported if selected in (name, "all")] or supported[:1]
    metafunc.parametrize("setup", [SETUPS[name] for name in names], ids=names)


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item):
    if item.get_closest_marker("root"):
        require_root()
    for marker in item.iter_markers("requires"):
        require(*marker.args, **marker.kwargs)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport():
    """Adds the logs of the servers that fixtures have started to a failure's report."""
    report = yield
    if report.failed:
        report.sections += [log for servers in Servers.active for log in servers.log_tails()]
    return report


@pytest.fixture
def cleanup():
    """An ExitStack that unwinds after the test, even if it fails or is interrupted."""
    with contextlib.ExitStack() as stack:
        yield stack


@pytest.fixture
def nodes(request, setup, cleanup):
    """A new, running cluster in the test's setup."""
    if setup.is_production:
        require("haproxy")
    marker = request.node.get_closest_marker("kvd_flags")
    return cleanup.enter_context(SetupCluster(setup, marker.args if marker else STABLE_LEADER))


@pytest.fixture
def access(nodes):
    """The addresses and credentials with which an application reaches the cluster."""
    return nodes.access()
