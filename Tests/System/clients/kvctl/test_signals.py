"""Tests that kvctl passes reload signals to its command, and stops it when its terminal closes."""

import signal
import subprocess
import sys
import time

import pytest

from support.node_processes import wait_until
from support.programs import run

from .terminals import Terminal

SUPERVISORS = {"lock": ["--ttl", "1h"], "put": ["up"], "watch": []}
SIGNALS = (signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2, signal.SIGQUIT)
# Logs each signal, and whether a child that any of them would kill is still alive.
SERVICE = f"""
import signal, subprocess, sys
child = subprocess.Popen(["sleep", "300"])
numbers = {[*map(int, SIGNALS), int(signal.SIGTERM)]}
signal.pthread_sigmask(signal.SIG_BLOCK, numbers)
with open(sys.argv[1], "a", buffering=1) as log:
    print("started", file=log)
    while (number := signal.sigtimedwait(numbers, 300).si_signo) != signal.SIGTERM:
        print(number, child.poll() is None, file=log)
    print("stopped", file=log)
"""


class Service(Terminal):
    """A supervised command whose kvctl leads a session on its own terminal."""

    def __init__(self, access, home, supervisor, wrapper=()):
        self.access, self.log = access, home / "service"
        self.log.write_text("")
        # The name of its key or lock, which no other test uses.
        self.name = f"{home.name}/job"
        command = [*wrapper, "kvctl", supervisor, self.name, *SUPERVISORS[supervisor]]
        command += ["--timeout", "2m", "--", sys.executable, "-c", SERVICE, self.log]
        streams = dict.fromkeys(("stdout", "stderr"), subprocess.DEVNULL)
        super().__init__(command, home, access.environment, **streams)

    def kvctl(self, *arguments):
        return run("kvctl", *arguments, env=self.access.environment | {"ROOST_TIMEOUT": "2m"})

    def lines(self):
        return self.log.read_text().splitlines()

    def check_relays(self, number):
        before = self.lines()
        self.process.send_signal(number)
        wait_until(lambda: self.lines() != before, f"signal {number}")
        assert self.lines() == [*before, f"{number} True"]


@pytest.mark.parametrize("wrapper", [[], ["nohup"]], ids=["foreground", "nohup"])
@pytest.mark.parametrize("supervisor", SUPERVISORS)
def test_relays_reload_signals_and_stops_on_hangup(shared_nodes, tmp_path, supervisor, wrapper):
    with Service(shared_nodes.access(), tmp_path, supervisor, wrapper) as service:
        wait_until(service.lines, "the command to start")
        for number in SIGNALS * 2:
            service.check_relays(number)
        line_count = len(service.lines())
        service.hang_up()
        if wrapper:
            wait_until(lambda: len(service.lines()) > line_count, "the hangup")
            time.sleep(0.5)
            service.check_relays(signal.SIGUSR1)
            service.process.terminate()
        service.process.wait(120)
        assert service.lines()[-1] == "stopped"
        assert wrapper or len(service.lines()) == line_count + 1, "a hangup isn't a reload"
        service.kvctl("lock", service.name, "--wait", "0", "--", "true")
        assert service.kvctl("get", "-r", service.name) == ""


def test_hangup_releases_lock_under_shell_without_job_control(shared_nodes, tmp_path):
    """Such a shell doesn't pass the hangup on."""
    shell = ["sh", "-c", '"$@"; true', "sh"]
    with Service(shared_nodes.access(), tmp_path, "lock", shell) as service:
        wait_until(service.lines, "the command to start")
        service.hang_up()
        service.kvctl("lock", service.name, "--wait", "2m", "--", "true")
