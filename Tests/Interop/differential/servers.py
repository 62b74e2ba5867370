"""Starts etcd and a three-node Roost cluster on loopback."""

import os
import re
import shutil
import subprocess
import tempfile
import time
from pathlib import Path

from .api import TIMEOUT, Client

# The only keys that the ordinary user may read and write.
PREFIX = b"app/"
NODE_COUNT = 3


class Servers:
    """A context manager that runs both systems, and deletes their data on exit.

    `etcd` and `etcd_admin` are clients. `roost` and `roost_admin` have one client per node.
    """

    def __init__(self, options):
        self.options = options
        self.ports = [options.port + node for node in range(NODE_COUNT)]
        self.etcd_port = options.port + NODE_COUNT
        self.processes = {}
        # Settings in the environment could point the tools at another cluster.
        self.environment = {
            name: value for name, value in os.environ.items()
            if not re.match("ETCD|KVCTL_|ROOST_|.*_proxy$", name, re.IGNORECASE)}

    def __enter__(self):
        self.directory = Path(tempfile.mkdtemp(prefix="etcd-differential-"))
        self.environment.update(ROOST_HOME=str(self.directory), ETCDCTL_API="3")
        try:
            self.start_etcd()
            self.start_roost()
            self.connect()
        except BaseException as error:
            self.__exit__(type(error), error, None)
            raise
        return self

    def __exit__(self, exc_type, exc_value, traceback):
        for name, process in self.processes.items():
            if process.poll() is not None or exc_type is RuntimeError:
                log = (self.directory / f"{name}.log").read_text(errors="replace")
                print(f"log of {name} (exit status {process.poll()}):\n{log[-3000:]}")
            process.kill()
            process.wait()
        shutil.rmtree(self.directory, ignore_errors=True)

    def start(self, name, *command):
        with open(self.directory / f"{name}.log", "w") as log:
            self.processes[name] = subprocess.Popen(
                map(str, command), env=self.environment, stdin=subprocess.DEVNULL, stdout=log,
                stderr=log)

    def run(self, *command, retry=False):
        """Returns a command's output. With `retry`, repeats it until the servers are ready."""
        deadline = time.monotonic() + TIMEOUT
        while True:
            result = subprocess.run(
                list(map(str, command)), env=self.environment, stdin=subprocess.DEVNULL,
                capture_output=True, text=True)
            has_exited = any(process.poll() is not None for process in self.processes.values())
            if result.returncode == 0 and not has_exited:
                return result.stdout
            if has_exited or not retry or time.monotonic() > deadline:
                raise RuntimeError(f"{command} failed: {result.stdout}{result.stderr}")
            time.sleep(0.1)

    def etcdctl(self, *arguments, **options):
        return self.run("etcdctl", f"--endpoints=127.0.0.1:{self.etcd_port}", *arguments, **options)

    def kvctl(self, *arguments, **options):
        endpoint = f"unix:{self.directory}/node1/admin.socket"
        return self.run(self.options.bin / "kvctl", "--endpoints", endpoint, *arguments, **options)

    def start_etcd(self):
        client, peer = (f"http://127.0.0.1:{self.etcd_port + offset}" for offset in (0, 1))
        self.etcd_version = self.run(self.options.etcd, "--version").split()[2]
        # The limits are above Roost's, so that etcd accepts every request that Roost does.
        self.start(
            "etcd", self.options.etcd, "--data-dir", self.directory / "etcd",
            "--listen-client-urls", client, "--advertise-client-urls", client,
            "--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer,
            "--initial-cluster", f"default={peer}", "--max-txn-ops", 100_000,
            "--max-request-bytes", 3 << 20, "--quota-backend-bytes", 8 << 30,
            "--auth-token-ttl", 86_400, "--bcrypt-cost", 4, "--logger", "zap",
            "--log-level", "error", "--unsafe-no-fsync")

    def start_roost(self):
        peers = ",".join(f"{node}=127.0.0.1:{port}" for node, port in enumerate(self.ports, 1))
        for node in range(1, NODE_COUNT + 1):
            self.start(
                f"node{node}", self.options.bin / "kvd", "--id", node, "--cluster-id", "d1ff",
                "--data-dir", self.directory / f"node{node}", "--peers", peers, "--bootstrap",
                "--election-timeout", "1s", "--no-busy-poll", *self.options.kvd_flags.split())
        # As in etcd, only clients may compact the history.
        self.kvctl("settings", "set", "history-retention", "24h", retry=True)
        self.kvctl("settings", "set", "history-size", "4GiB")
        for port in self.ports:
            self.run("etcdctl", f"--endpoints=127.0.0.1:{port}", "get", "ready", retry=True)

    def connect(self):
        self.etcdctl("get", "ready", retry=True)
        if not self.options.auth:
            self.etcd = self.etcd_admin = Client(self.etcd_port)
            self.roost = self.roost_admin = [Client(port) for port in self.ports]
            return
        for user in "root", "app":
            self.etcdctl("user", "add", f"{user}:secret")
            self.etcdctl("role", "add", user)
            self.etcdctl("user", "grant-role", user, user)
        self.etcdctl("role", "grant-permission", "app", "--prefix", "readwrite", PREFIX.decode())
        self.etcdctl("auth", "enable")
        self.etcd_admin, self.etcd = (
            Client(self.etcd_port, user, "secret") for user in ("root", "app"))
        tokens = {}
        for user, rule in ("root", "admin"), ("app", f"write {PREFIX.decode()}"):
            self.kvctl("user", "set", user, rule)
            tokens[user] = self.kvctl("user", "token", user).strip()
        self.kvctl("auth", "on", "--print-token")
        self.roost_admin, self.roost = (
            [Client(port, user, token) for port in self.ports] for user, token in tokens.items())
