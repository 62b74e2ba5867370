"""Tests what a supervised command inherits, and when and why `kvctl lock` stops it."""

import pytest

from support.programs import run


@pytest.fixture
def environment(shared_nodes):
    return shared_nodes.access().environment | {"ROOST_TIMEOUT": "2m"}


@pytest.mark.parametrize("supervisor", ["lock inherits", "put inherits up"])
@pytest.mark.parametrize("redirections", ["", "3</dev/null 4</dev/zero 9</dev/null"])
def test_command_inherits_exactly_callers_descriptors(environment, supervisor, redirections):
    def descriptors(prefix):
        command = f"{prefix} sh -c 'ls /proc/$$/fd; readlink /proc/$$/fd/[3-9]; true'"
        return run("sh", "-c", f"{command} {redirections}", env=environment)

    assert descriptors(f"kvctl {supervisor} --") == descriptors("")
