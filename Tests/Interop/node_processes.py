"""Runs kvd processes on free loopback ports, for tests that signal individual nodes."""

import os
import socket
import subprocess
import tempfile
import time
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]


def wait_until(condition, description, timeout=120):
    """Polls `condition` and returns its first true result."""
    deadline = time.monotonic() + timeout
    while not (result := condition()):
        assert time.monotonic() < deadline, f"timed out waiting for {description}"
        time.sleep(0.05)
    return result


def free_ports(count):
    sockets = [socket.create_server(("127.0.0.1", 0)) for _ in range(count)]
    ports = [listener.getsockname()[1] for listener in sockets]
    for listener in sockets:
        listener.close()
    return ports


class Nodes:
    """A context manager for a cluster. A secure one has auth and requires client certificates."""

    def __init__(self, bin_dir, count, is_secure=False, flags=()):
        self.bin_dir, self.is_secure = Path(bin_dir).resolve(), is_secure
        self.endpoints = [f"127.0.0.1:{port}" for port in free_ports(count)]
        self.flags = flags
        self.processes = {}

    def __enter__(self):
        self.temporary = tempfile.TemporaryDirectory()
        self.home = Path(self.temporary.name)
        self.setup = self.home / "roost-setup"
        try:
            if self.is_secure:
                self.kvctl("setup", *self.endpoints, "--san", "roost.example")
            else:
                self.kvctl("cluster", "add", "roost", ",".join(self.endpoints))
            for index in range(len(self.endpoints)):
                self.start(index)
            wait_until(self.accepts_writes, "the first election")
            if self.is_secure:
                self.kvctl("auth", "on")
        except BaseException as error:
            self.__exit__(type(error), error, None)
            raise
        return self

    def __exit__(self, exc_type, exc_value, traceback):
        for index in list(self.processes):
            self.kill(index)
        for log in sorted(self.home.glob("*.log")) if exc_type else []:
            print(f"{log.name}:\n{log.read_text()[-2000:]}")
        self.temporary.cleanup()

    def accepts_writes(self):
        try:
            self.kvctl("put", "ready", "yes", "--timeout", "120s")
        except AssertionError as error:
            # kvctl gives up early if every node reports that there is no leader.
            if "no leader" not in str(error):
                raise
            return False
        return True

    def start(self, index):
        endpoint = self.endpoints[index]
        if self.is_secure:
            options = ["--config", self.setup / "hosts" / endpoint.replace(":", "_") / "roost.conf"]
        else:
            peers = ",".join(f"{id}={address}" for id, address in enumerate(self.endpoints, 1))
            options = ["--id", str(index + 1), "--cluster-id", "1", "--peers", peers, "--bootstrap"]
        options += ["--listen", endpoint, "--data-dir", self.home / f"data-{index}", *self.flags]
        with open(self.home / f"node-{index + 1}.log", "a") as log:
            self.processes[index] = subprocess.Popen(
                [self.bin_dir / "kvd", *options], stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def kill(self, index):
        process = self.processes.pop(index)
        process.kill()
        process.wait()

    def kvctl(self, *arguments):
        """Runs kvctl as the admin and returns its output."""
        environment = {"PATH": os.environ["PATH"], "ROOST_HOME": str(self.home / "profile")}
        result = subprocess.run(
            [self.bin_dir / "kvctl", *arguments], cwd=self.home, env=environment, text=True,
            stdin=subprocess.DEVNULL, capture_output=True)
        assert result.returncode == 0, f"kvctl {' '.join(arguments)}: {result.stderr}"
        return result.stdout
