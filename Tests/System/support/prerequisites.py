"""Skips a test that lacks a tool or a privilege, or fails it if ROOST_REQUIRE_ALL=1."""

import importlib.util
import os
import shutil

import pytest

from .node_processes import ROOT

TOOLS = ROOT / ".build/ci-tools"
REQUIRES_ALL = os.getenv("ROOST_REQUIRE_ALL") == "1"


def skip_or_fail(reason):
    __tracebackhide__ = True
    if REQUIRES_ALL:
        pytest.fail(f"{reason}, and ROOST_REQUIRE_ALL is set", pytrace=False)
    pytest.skip(reason)


def require(*programs, modules=()):
    __tracebackhide__ = True
    for program in programs:
        if not shutil.which(program):
            skip_or_fail(f"{program} is not installed")
    for module in modules:
        if not importlib.util.find_spec(module):
            skip_or_fail(f"the Python module {module} is not installed")


def require_root():
    __tracebackhide__ = True
    if os.geteuid() != 0:
        skip_or_fail("the test needs root")


def require_file(path, remedy):
    """Returns the path of something that is built or installed separately."""
    __tracebackhide__ = True
    if not path.exists():
        skip_or_fail(f"{path} not found; {remedy}")
    return path


def require_installed(name):
    """Returns the directory of a tool that .ci/run installs, such as a root file system."""
    __tracebackhide__ = True
    remedy = "run the test through its stage, which .ci/run --help describes"
    return require_file(TOOLS / name / ".installed", remedy).parent


def require_python(name):
    """Returns the interpreter of the environment that has the packages in requirements/NAME.txt."""
    __tracebackhide__ = True
    return require_installed(f"python-{name}") / "bin/python"
