"""Runs Roost, etcd, and Redis servers on free loopback ports, for the tests and benchmarks.

ROOST_BIN_DIR overrides the directory of Roost's programs. The others must be on the PATH.
"""

import contextlib
import http.client
import itertools
import json
import os
import re
import shutil
import signal
import socket
import ssl
import subprocess
import sys
import tempfile
import threading
import time
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).resolve().parents[3]
BIN = Path(os.getenv("ROOST_BIN_DIR") or ROOT / ".build/release").absolute()
# The caller's settings could reconfigure a server, or point a tool at another cluster.
ENVIRONMENT = {
    name: value
    for name, value in os.environ.items()
    if not re.match("ETCD|KVD_|ROOST_|.*_proxy$", name, re.IGNORECASE)
}
# For tests that don't expect a leader change, which a stall of 300 ms would cause by default.
STABLE_LEADER = ["--election-timeout", "2s", "--no-busy-poll"]
REQUEST_ERRORS = (OSError, http.client.HTTPException)

_reserved_ports = []
_cluster_ids = itertools.count(1)


def wait_until(condition, description, timeout=120, ignoring=()):
    """Polls `condition` and returns its first true result. `ignoring` lists exceptions to retry."""
    deadline = time.monotonic() + timeout
    while True:
        with contextlib.suppress(*ignoring):
            if result := condition():
                return result
        if time.monotonic() > deadline:
            raise TimeoutError(f"timed out waiting for {description}")
        time.sleep(0.05)


def free_port():
    """Returns a port that the kernel assigns to no other socket until this script exits."""
    # A server can bind the port too, because it sets SO_REUSEADDR and this socket never listens.
    holder = socket.socket()
    holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    holder.bind(("127.0.0.1", 0))
    _reserved_ports.append(holder)
    return holder.getsockname()[1]


def spawn(command, stdin=subprocess.DEVNULL, env=ENVIRONMENT, **options):
    """Starts a process that the kernel kills when the calling thread exits, even on SIGKILL."""
    command = ["setpriv", "--pdeathsig", "KILL", *map(str, command)]
    return subprocess.Popen(command, stdin=stdin, env=env, **options)


def freeze(process):
    """Stops a child process. Its threads keep running for a moment after the signal is sent."""
    process.send_signal(signal.SIGSTOP)
    os.waitid(os.P_PID, process.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)


class TLSFiles(NamedTuple):
    """The paths of a CA certificate, and of a certificate and key for both servers and clients."""

    ca: Path
    certificate: Path
    key: Path


class Servers:
    """A context manager that runs servers, indexed from 0, and deletes their data on exit.

    Subclasses define `command(index)`. Unless `autostart` is false, entering the context starts all
    servers and waits until they are ready. An exception prints the end of each log.
    """

    # The instances whose context has been entered and not yet left.
    active = []

    def __init__(self, size, flags=(), tls=None, autostart=True, endpoints=None):
        self.flags, self.tls, self.autostart = list(flags), tls, autostart
        self.endpoints = endpoints or [f"127.0.0.1:{free_port()}" for _ in range(size)]
        self.ports = [int(endpoint.split(":")[1]) for endpoint in self.endpoints]
        self.processes, self.token = {}, None
        # What must end before the servers do.
        self.cleanup = contextlib.ExitStack()
        self.temporary = tempfile.TemporaryDirectory(prefix="roost-")
        self.home = Path(self.temporary.name)
        for index in range(size):
            self.data(index).parent.mkdir()

    def __enter__(self):
        if threading.current_thread() is threading.main_thread():
            # Delete the data if the process is terminated.
            signal.signal(signal.SIGTERM, signal.default_int_handler)
        Servers.active.append(self)
        with contextlib.ExitStack() as on_failure:
            on_failure.push(self)
            if self.autostart:
                self.start_all()
            on_failure.pop_all()
        return self

    def __exit__(self, exc_type, exc_value, traceback):
        Servers.active.remove(self)
        with self.temporary:
            try:
                self.cleanup.close()
            finally:
                for index in list(self.processes):
                    self.kill(index)
            for title, text in self.log_tails() if exc_type else []:
                print(f"== {title}\n{text}", file=sys.stderr)
            logs = self.home.glob("*.log")
            lines = [line for log in logs for line in log.read_bytes().splitlines()]
        evictions = [line for line in lines if b"unaccounted memory" in line]
        assert exc_type or not evictions, evictions[0]

    def log_tails(self):
        """Returns a title and the last lines of each log."""
        return [
            (f"{type(self).__name__}, {log.name}", log.read_text(errors="replace")[-2000:])
            for log in sorted(self.home.glob("*.log"))
        ]

    def data(self, index):
        return self.home / f"node{index + 1}" / "data"

    def log(self, index):
        return self.home / f"node{index + 1}.log"

    def start(self, index, *flags, wrapper=(), **options):
        """Starts a server with additional flags, as the arguments of the command `wrapper`."""
        command = [*wrapper, *self.command(index), *self.flags, *flags]
        with open(self.log(index), "a") as log:
            self.processes[index] = spawn(command, stdout=log, stderr=log, **options)

    def start_all(self):
        for index in range(len(self.ports)):
            self.start(index)
        self.wait_until_ready()

    def kill(self, index):
        process = self.processes.pop(index)
        process.kill()
        process.wait()

    def stop(self, index):
        process = self.processes.pop(index)
        process.terminate()
        assert process.wait(60) == 0, "the graceful shutdown failed"

    def wipe(self, index):
        self.kill(index)
        shutil.rmtree(self.data(index))

    @contextlib.contextmanager
    def freezing(self, index):
        process = self.processes[index]
        freeze(process)
        try:
            yield
        finally:
            process.send_signal(signal.SIGCONT)

    def check_running(self):
        for index, process in self.processes.items():
            status = process.poll()
            assert status is None, f"node {index + 1} exited with status {status}"

    def wait_until_ready(self, timeout=120):
        def is_ready():
            self.check_running()
            return all(map(self.is_ready, self.processes))

        wait_until(is_ready, "the servers to be ready", timeout, REQUEST_ERRORS)


class Cluster(Servers):
    """Servers that elect a leader and serve etcd's JSON gateway."""

    def http_connection(self, index, timeout=30):
        if not self.tls:
            return http.client.HTTPConnection(self.endpoints[index], timeout=timeout)
        context = ssl.create_default_context(cafile=self.tls.ca)
        context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
        context.load_cert_chain(self.tls.certificate, self.tls.key)
        return http.client.HTTPSConnection(self.endpoints[index], timeout=timeout, context=context)

    def request(self, index, method, timeout=30, **fields):
        """Calls the gateway, and returns the HTTP status and the first line of the body."""
        with contextlib.closing(self.http_connection(index, timeout)) as connection:
            headers = {"Authorization": self.token} if self.token else {}
            connection.request("POST", f"/v3/{method}", json.dumps(fields), headers)
            response = connection.getresponse()
            return response.status, response.readline().decode()

    def call(self, index, method, **fields):
        """Returns the gateway's response to a call that must succeed."""
        status, body = self.request(index, method, **fields)
        if status != 200:
            raise http.client.HTTPException(f"{method} returned {status}: {body}")
        return json.loads(body)

    def is_ready(self, index):
        """Returns whether a node serves a linearizable read, or asks for credentials."""
        return self.request(index, "kv/range", key="AA==")[0] in (200, 400, 401)

    def leader_and_term(self):
        """Waits until all running nodes agree on a leader among them."""

        def find():
            self.check_running()
            statuses = {index: self.call(index, "maintenance/status") for index in self.processes}
            indexes = {status["header"]["member_id"]: index for index, status in statuses.items()}
            views = {(status.get("leader"), status.get("raftTerm")) for status in statuses.values()}
            leader, term = views.pop()
            return not views and leader in indexes and (indexes[leader], int(term))

        return wait_until(find, "a leader", ignoring=REQUEST_ERRORS)

    def leader(self):
        return self.leader_and_term()[0]

    def follower(self):
        """Returns a node other than the leader, unless there is only one."""
        return (self.leader() + 1) % len(self.ports)


class RoostCluster(Cluster):
    """kvd processes, which bootstrap a cluster unless `init_flags` has options for `kvctl init`.

    With `is_secure`, `kvctl setup` configures them, auth is on, and clients need certificates.
    With `can_partition`, they poll a file for faults, which `partitioning` needs.
    """

    def __init__(
        self,
        size=3,
        flags=(),
        bin_dir=BIN,
        is_secure=False,
        init_flags=None,
        can_partition=False,
        **options,
    ):
        if not Path(bin_dir, "kvctl").exists():
            advice = "run ./cluster.sh build, or set ROOST_BIN_DIR"
            raise FileNotFoundError(f"kvctl not found in {bin_dir}; {advice}")
        super().__init__(size, flags, **options)
        self.can_partition = can_partition
        self.bootstraps = init_flags is None and not is_secure
        self.needs_init, self.init_flags = not self.bootstraps, init_flags or []
        self.bin_dir, self.id, self.setup = Path(bin_dir).resolve(), next(_cluster_ids), None
        # The options that determine what a node with TLS requires of its clients.
        self.client_flags = ["--tls-clients", "require"]
        if is_secure:
            self.kvctl("setup", *self.endpoints, "--san", "roost.example")
            self.setup = self.home / "roost-setup"
            names = "ca.pem", "clients/admin.pem", "clients/admin.key"
            self.tls = TLSFiles(*(self.setup / name for name in names))
        else:
            self.kvctl("cluster", "add", "roost", ",".join(self.endpoints))

    def host_files(self, index):
        return self.setup / "hosts" / self.endpoints[index].removesuffix(":7401").replace(":", "_")

    def fault_file(self, index):
        return self.home / f"node{index + 1}.faults"

    @contextlib.contextmanager
    def partitioning(self, victim):
        """Drops the messages between a node and the others. Clients can still reach it."""
        assert self.can_partition, "the nodes don't read their fault files"
        others = [endpoint for endpoint in self.endpoints if endpoint != self.endpoints[victim]]
        for index in range(len(self.endpoints)):
            peers = others if index == victim else [self.endpoints[victim]]
            self.fault_file(index).write_text(f"cut {' '.join(peers)}\n")
        try:
            yield
        finally:
            for index in range(len(self.endpoints)):
                self.fault_file(index).write_text("")

    def command(self, index):
        command = [self.bin_dir / "kvd", "--data-dir", self.data(index)]
        if self.can_partition:
            self.fault_file(index).touch()
            command += ["--fault-file", self.fault_file(index)]
        if self.setup:
            config = self.host_files(index) / "roost.conf"
            return [*command, "--config", config, *self.client_flags]
        command += ["--id", index + 1, "--cluster-id", self.id, "--peers", ",".join(self.endpoints)]
        if self.tls:
            command += [
                "--tls-ca",
                self.tls.ca,
                "--tls-certificate",
                self.tls.certificate,
                "--tls-key",
                self.tls.key,
                *self.client_flags,
            ]
        return [*command, "--bootstrap"] if self.bootstraps else command

    def wait_until_ready(self, timeout=120):
        if self.needs_init:
            self.kvctl("init", *self.init_flags, "--timeout", f"{timeout}s")
            self.needs_init = False
        super().wait_until_ready(timeout)

    @property
    def admin_environment(self):
        return ENVIRONMENT | {"ROOST_HOME": str(self.home / "profile"), "ROOST_TIMEOUT": "120s"}

    def kvctl(self, *arguments, stdin=""):
        """Runs kvctl as the admin and returns its output."""
        result = subprocess.run(
            [self.bin_dir / "kvctl", *arguments],
            cwd=self.home,
            text=True,
            capture_output=True,
            env=self.admin_environment,
            input=stdin,
        )
        assert result.returncode == 0, f"kvctl {arguments}: {result.returncode} {result.stderr}"
        return result.stdout

    def add_user(self, name, *rules):
        """Creates a user and returns a token for it."""
        self.kvctl("user", "set", name, *rules)
        return self.kvctl("token", "create", name).strip()

    def enable_auth(self):
        self.kvctl("auth", "enable")
        self.token = (self.home / "profile/tokens/roost").read_text().strip()

    def served_certificate(self, index):
        host, port = self.endpoints[index].split(":")
        context = ssl.create_default_context(cafile=self.tls.ca)
        context.load_cert_chain(self.tls.certificate, self.tls.key)
        connection = socket.create_connection((host, int(port)), timeout=60)
        with context.wrap_socket(connection, server_hostname=host) as secured:
            return secured.getpeercert(binary_form=True)

    def rotate_certificates(self):
        old = set(map(self.served_certificate, self.processes))
        self.kvctl("setup", "--renew")
        for index in self.processes:
            wait_until(lambda: self.served_certificate(index) not in old, "a new certificate")


class EtcdCluster(Cluster):
    def __init__(self, size=3, flags=(), program="etcd", **options):
        super().__init__(size, flags, **options)
        self.program, self.scheme = program, "https" if self.tls else "http"
        hosts = (endpoint.split(":")[0] for endpoint in self.endpoints)
        self.peers = [f"{self.scheme}://{host}:{free_port()}" for host in hosts]

    def member_flags(self, index):
        """Returns the flags that the server shares with `snapshot restore`."""
        members = ",".join(f"m{other}={url}" for other, url in enumerate(self.peers))
        return [
            f"--name=m{index}",
            f"--data-dir={self.data(index)}",
            f"--initial-cluster={members}",
            f"--initial-advertise-peer-urls={self.peers[index]}",
        ]

    def command(self, index):
        url = f"{self.scheme}://{self.endpoints[index]}"
        command = [
            self.program,
            *self.member_flags(index),
            "--listen-peer-urls",
            self.peers[index],
            "--listen-client-urls",
            url,
            "--advertise-client-urls",
            url,
        ]
        for prefix in ("--", "--peer-") if self.tls else ():
            command += [
                f"{prefix}trusted-ca-file={self.tls.ca}",
                f"{prefix}client-cert-auth",
                f"{prefix}cert-file={self.tls.certificate}",
                f"{prefix}key-file={self.tls.key}",
            ]
        return command


class RedisServer(Servers):
    def __init__(self, flags=(), program="redis-server"):
        super().__init__(1, flags)
        self.program, self.port = program, self.ports[0]

    def command(self, index):
        return [
            self.program,
            "--bind",
            "127.0.0.1",
            "--port",
            self.port,
            "--dir",
            self.home,
            "--save",
            "",
        ]

    def is_ready(self, index):
        with socket.create_connection(("127.0.0.1", self.port), 30) as connection:
            connection.sendall(b"PING\r\n")
            return connection.recv(5) == b"+PONG"
