"""Tests that kvctl passes reload signals to its command, and stops it when its terminal closes."""

import itertools
import os
import pty
import signal
import subprocess
import sys
import time
from pathlib import Path

sys.dont_write_bytecode = True
sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "support"))

from node_processes import ENVIRONMENT, RoostCluster, wait_until

SUPERVISORS = (["lock", "job", "--ttl", "1h"], ["put", "job", "up"], ["watch", "job"])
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


class Service:
    """A supervised command whose kvctl leads a session on its own terminal."""

    def __init__(self, nodes, arguments, wrapper=()):
        self.log = nodes.home / "service"
        self.log.write_text("")
        self.terminal, inner = pty.openpty()
        command = ["setsid", "--ctty", "env", "--default-signal=HUP", *wrapper]
        command += [nodes.bin_dir / "kvctl", *arguments, "--timeout", "2m"]
        self.process = subprocess.Popen(
            [*command, "--", sys.executable, "-c", SERVICE, self.log],
            env={**ENVIRONMENT, "ROOST_HOME": nodes.home / "profile"},
            stdin=inner,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
        )
        os.close(inner)
        wait_until(self.lines, "the command to start")

    def lines(self):
        return self.log.read_text().splitlines()

    def check_relays(self, number):
        before = self.lines()
        self.process.send_signal(number)
        wait_until(lambda: self.lines() != before, f"signal {number}")
        assert self.lines() == [*before, f"{number} True"], self.lines()


def main():
    with RoostCluster(1) as nodes:
        for arguments, wrapper in itertools.product(SUPERVISORS, ([], ["nohup"])):
            service = Service(nodes, arguments, wrapper)
            for number in SIGNALS * 2:
                service.check_relays(number)
            line_count = len(service.lines())
            os.close(service.terminal)
            if wrapper:
                wait_until(lambda: len(service.lines()) > line_count, "the hangup")
                time.sleep(0.5)
                service.check_relays(signal.SIGUSR1)
                service.process.terminate()
            service.process.wait(120)
            assert service.lines()[-1] == "stopped", service.lines()
            assert wrapper or len(service.lines()) == line_count + 1, "a hangup isn't a reload"
            nodes.kvctl("lock", "job", "--wait", "0", "--", "true")
            assert nodes.kvctl("get", "-r", "job") == ""
        # A shell without job control doesn't pass the hangup on.
        service = Service(nodes, SUPERVISORS[0], ["sh", "-c", '"$@"; true', "sh"])
        os.close(service.terminal)
        nodes.kvctl("lock", "job", "--wait", "2m", "--", "true")
    print("signals: passed")


if __name__ == "__main__":
    main()
