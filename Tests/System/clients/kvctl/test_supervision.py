"""Tests what a supervised command inherits, and when and why `kvctl lock` stops it."""

import os
import signal
import subprocess
import time

import pytest

from support.node_processes import freeze, wait_until
from support.programs import run

from .links import SlowLink
from .terminals import Terminal

LOCK_LOST, NOT_LOCKED = 120, 122
JOB = "echo $PPID >watchdog; touch started; until [ -e done ]; do sleep 0.1; done"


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

    def __init__(self, home, environment, ttl, script=JOB):
        command = ["kvctl", "lock", home.name, "--ttl", ttl, "--", "sh", "-c", script]
        # A job that reads from the terminal would get the kernel's SIGHUP before kvctl stops it.
        shell = ["sh", "-c", 'exec "$@" </dev/null', "sh"]
        super().__init__(shell + command, home, environment, stderr=subprocess.PIPE)

    def wait_for_job(self):
        wait_until((self.home / "started").exists, "the job to start")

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
        holder.wait_for_job()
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


def test_does_not_claim_to_hold_lock_for_child_that_survives_stop(environment, tmp_path):
    with Holder(tmp_path, environment, "1h", f"(trap '' TERM; {JOB}) & wait") as holder:
        holder.wait_for_job()
        holder.process.kill()
        # The notice about child processes would be due after two seconds.
        time.sleep(3)
        (tmp_path / "done").touch()
        assert len(holder.errors()) == 1


@pytest.mark.timed
@pytest.mark.parametrize("frozen, ttl, seconds", [("kvctl", 30, 25.5), ("watchdog", 6, 10)])
def test_keeps_job_whose_lock_is_renewed_in_time(environment, tmp_path, frozen, ttl, seconds):
    """Without a renewal, the job would get SIGTERM after 89% of the TTL."""
    with Holder(tmp_path, environment, f"{ttl}s") as holder:
        holder.wait_for_job()
        pid = holder.process.pid if frozen == "kvctl" else int((tmp_path / "watchdog").read_text())
        os.kill(pid, signal.SIGSTOP)
        time.sleep(seconds)
        os.kill(pid, signal.SIGCONT)
        time.sleep(3)
        (tmp_path / "done").touch()
        assert (holder.errors(), holder.process.returncode) == ([], 0)


@pytest.mark.parametrize("wait", ["0", "5s"])
def test_obeys_wait_when_renewals_are_too_slow(shared_nodes, environment, tmp_path, wait):
    with SlowLink(shared_nodes.access().endpoint, delay=0.25) as link:
        options = ["--ttl", "1s", "--wait", wait, "--timeout", "20s"]
        command = ["kvctl", "lock", tmp_path.name, *options, "--", "true"]
        run(*command, env=environment | {"ROOST_ENDPOINTS": link.endpoint}, status=NOT_LOCKED)
