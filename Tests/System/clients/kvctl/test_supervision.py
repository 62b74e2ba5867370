"""Tests what a supervised command inherits, and when and why `kvctl lock` stops it."""

import signal
import subprocess

import pytest

from support.node_processes import freeze, wait_until
from support.programs import run

from .terminals import Terminal

LOCK_LOST = 120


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


class Holder(Terminal):
    """A job under `kvctl lock`, whose lock is named after its directory."""

    def __init__(self, home, environment, ttl, job="exec sleep 300"):
        script = f"trap 'touch stopped; exit' TERM; ({job}) & touch started; wait"
        command = ["kvctl", "lock", home.name, "--ttl", ttl, "--", "sh", "-c", script]
        # A job that reads from the terminal would get the kernel's SIGHUP before kvctl stops it.
        shell = ["sh", "-c", 'exec "$@" </dev/null', "sh"]
        super().__init__(shell + command, home, environment, stderr=subprocess.PIPE)

    def wait_for(self, name):
        wait_until((self.home / name).exists, f"the job to have {name}")

    def errors(self):
        """Waits until kvctl, its watchdog, and the job have exited."""
        lines = self.process.communicate(timeout=120)[1].decode().splitlines()
        return [line for line in lines if not line.startswith(("waiting for", "locked after"))]


@pytest.mark.parametrize(
    "cause, reason",
    [
        ("release", "the lock was lost: an operator force-released it"),
        ("hangup", "the terminal was closed"),
        ("kill", "kvctl exited and is no longer renewing the lock"),
        ("freeze", "the lock was not renewed in time"),
    ],
)
def test_says_once_why_it_stops_job(shared_nodes, environment, tmp_path, cause, reason):
    with Holder(tmp_path, environment, "10s" if cause == "freeze" else "1h") as holder:
        holder.wait_for("started")
        if cause == "release":
            shared_nodes.kvctl("holder", "release", tmp_path.name, "--yes")
        elif cause == "hangup":
            holder.hang_up()
        elif cause == "kill":
            holder.process.kill()
        else:
            freeze(holder.process)
            run("kvctl", "lock", tmp_path.name, "--", "true", env=environment)
            holder.process.send_signal(signal.SIGCONT)
        assert holder.errors() == [f"error: {reason}; stopping the command"]
        assert holder.process.returncode == (-signal.SIGKILL if cause == "kill" else LOCK_LOST)
