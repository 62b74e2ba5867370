"""A user's shell, which has its own settings and ports, and the cluster.sh that it runs."""

import contextlib
import shutil
import socket
import subprocess
import time

from support.node_processes import BIN, ENVIRONMENT, ROOT, spawn
from support.process_table import kill_processes_with, processes_with
from support.programs import run

# The exit status of kvctl after 3 s without a leader, in which case it has changed nothing.
NO_LEADER = 6


def is_port_free(port):
    with socket.socket() as connection:
        return connection.connect_ex(("127.0.0.1", port)) != 0


class Workstation:
    """Runs commands with the variables in `environment`. Keyword arguments in capitals add some."""

    def __init__(self, home, cleanup):
        self.home, self.cleanup = home, cleanup
        self.environment = ENVIRONMENT | {"HOME": home, "XDG_CONFIG_HOME": home / "config"}
        # This keeps cluster.sh from building anything.
        self.environment["ROOST_BIN_DIR"] = BIN
        cleanup.callback(kill_processes_with, "HOME", home)

    def reserve_ports(self):
        """Returns the first of ten consecutive ports that no other test uses meanwhile."""
        # These are below the ports that the kernel assigns.
        for first in range(17401, 20000, 10):
            lock = self.cleanup.enter_context(socket.socket(socket.AF_UNIX))
            with contextlib.suppress(OSError):
                lock.bind(f"\0roost-test-ports-{first}")
                if all(map(is_port_free, range(first, first + 10))):
                    # The nodes must be gone before the lock is released.
                    self.cleanup.callback(kill_processes_with, "HOME", self.home)
                    return first
        raise OSError("no free range of ports")

    def processes(self):
        return processes_with("HOME", self.home)

    def run(self, *command, status=0, pass_fds=(), **variables):
        """Returns a command's output and errors, without the final newline."""
        __tracebackhide__ = True
        options = {"env": self.environment | variables, "cwd": "/", "pass_fds": pass_fds}
        # cluster.sh has its own limit of two minutes for each step.
        return run(*command, status=status, timeout=300, **options).rstrip("\n")

    def spawn(self, *command, stdout=subprocess.DEVNULL, **variables):
        environment = self.environment | variables
        return spawn(command, env=environment, cwd="/", stdout=stdout, stderr=stdout)

    def evaluate(self, script):
        """Runs shell code as `eval` would, and keeps the variables that it exports."""
        variables = self.run("bash", "-ec", 'eval "$0"; env -0', script).split("\0")[:-1]
        self.environment = dict(variable.split("=", 1) for variable in variables)

    def kvctl(self, *arguments, **options):
        __tracebackhide__ = True
        return self.run("kvctl", *arguments, **options)

    def patient_kvctl(self, *arguments):
        """Runs kvctl during an election."""
        deadline = time.monotonic() + 120
        command = ["kvctl", *arguments, "--timeout", "120s"]
        while True:
            result = subprocess.run(command, env=self.environment, capture_output=True, text=True)
            if result.returncode != NO_LEADER or time.monotonic() > deadline:
                assert result.returncode == 0, result.stderr
                return result.stdout + result.stderr

    def clone(self, name):
        """Returns a new checkout, which has only the files of cluster.sh and the manifest."""
        checkout = self.home / name
        shutil.copytree(ROOT / "Sources/Tools/cluster", checkout / "Sources/Tools/cluster")
        for file in ("cluster.sh", "Package.swift"):
            shutil.copy(ROOT / file, checkout)
        return checkout


class Script:
    """The cluster.sh of a checkout, with options that follow every command."""

    def __init__(self, shell, checkout, *options):
        self.shell, self.checkout, self.options = shell, checkout, options

    def command(self, *arguments):
        return [self.checkout / "cluster.sh", *arguments, *self.options]

    def __call__(self, *arguments, **options):
        __tracebackhide__ = True
        return self.shell.run(*self.command(*arguments), **options)
