"""The hosts, the name server, and the cluster of one incident, and the operator's procedures."""

import base64
import contextlib
import http.client
import json
import os
import re
import signal
import socket
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from support.node_processes import REQUEST_ERRORS, spawn, wait_until
from support.secure_cluster import SecureCluster
from support.virtual_network import CLIENT, PORT, address

from .balancer import Balancer

# The hosts. The clients start on the member AFFECTED, and the harness uses the member HEALTHY.
HOSTS = range(8)
AFFECTED, HEALTHY, THIRD, SPARE = HOSTS[:4]
NAME_SERVER, APPLICATIONS, NEW_APPLICATIONS, BALANCER = HOSTS[4:]
VOTERS = AFFECTED, HEALTHY, THIRD
# The names in the operations guide.
CLUSTER_NAME, BALANCER_NAME = "nodes.example.com", "roost.example.com"
USER, PASSWORD = "app", "correct-horse"
OPTIONS = {
    # etcd's timing, with which the leader stays where it was put on a busy machine.
    "election-timeout": "1s",
    "heartbeat-interval": "100ms",
    "no-busy-poll": None,
    "segment-size": "16MiB",
}
FLAGS = [f"--{name}={value}" if value else f"--{name}" for name, value in OPTIONS.items()]


def host_name(index):
    return f"kv{index + 1}.roost.test"


# The host names that a client gets, for each way to reach the cluster.
ROUTES = {"list": list(map(host_name, VOTERS)), "name": [CLUSTER_NAME], "haproxy": [BALANCER_NAME]}


def run(*command):
    subprocess.run(list(map(str, command)), check=True)


def encode(text):
    return base64.b64encode(text.encode()).decode()


def decode(text):
    return base64.b64decode(text).decode(errors="replace")


class Store:
    """Keeps a connection to the healthy member, because a busy node delays new handshakes."""

    def __init__(self, nodes, timeout, index=HEALTHY):
        self.connection = nodes.http_connection(index, timeout)
        self.headers = {"Authorization": nodes.token} if nodes.token else {}

    def put(self, key, value):
        self.call("kv/put", key=encode(key), value=encode(value))

    def keys(self):
        """Returns the applications' keys."""
        reply = self.call("kv/range", keys_only=True, key=encode("app/"), range_end=encode("app0"))
        return [decode(entry["key"]) for entry in reply.get("kvs", [])]

    def call(self, method, **fields):
        return json.loads(self.send("POST", f"/v3/{method}", json.dumps(fields)))

    def send(self, method, path, body=None):
        try:
            self.connection.request(method, path, body, self.headers)
            response = self.connection.getresponse()
            if response.status != 200:
                raise http.client.HTTPException(f"{path} returned {response.status}")
            return response.read().decode()
        except REQUEST_ERRORS:
            # The next call reconnects.
            self.connection.close()
            raise


class Deployment(SecureCluster):
    """The caller must have its own network, mount, and process namespaces."""

    def __init__(self, logs, flags=FLAGS):
        super().__init__(flags, spare_hosts=len(HOSTS) - len(VOTERS), mtu=60000, autostart=False)
        self.logs, self.client_flags = logs, []
        self.token_file, self.backup = self.home / "app.token", self.home / "backup"
        # The members that CLUSTER_NAME stands for.
        self.published = set(VOTERS)
        self.balancer, self.disk_fault_file = None, None
        self.kvctl("setup", "--renew", "--san", f"{CLUSTER_NAME},{BALANCER_NAME}")
        self.hosts.append(SPARE)
        self.endpoints.append(self.endpoint(SPARE))
        self.data(SPARE).parent.mkdir()
        self.kvctl("setup", "--add", self.endpoint(SPARE))
        # `kvctl init` would make a member of every saved endpoint.
        self.kvctl("cluster", "remove", "roost")
        files = [f"--tls-{name}={path}" for name, path in self.tls._asdict().items()]
        self.kvctl("cluster", "add", "roost", ",".join(map(self.endpoint, VOTERS)), *files)
        self.start_name_server()
        self.volume, image = self.data(AFFECTED).parent, self.home / "volume.img"
        run("truncate", "-s", "1G", image)
        run("mkfs.ext4", "-q", "-m", "0", image)
        run("mount", "-o", "loop", image, self.volume)

    def __exit__(self, *exception):
        run("umount", "--lazy", self.volume)
        super().__exit__(*exception)

    def endpoint(self, index):
        return f"{host_name(index)}:{PORT}"

    def log(self, index):
        return self.logs / f"node{index + 1}.log"

    def command(self, index):
        has_faults = self.disk_fault_file and index == AFFECTED
        flags = ["--fault-file", self.disk_fault_file] if has_faults else []
        return [*super().command(index), *flags]

    def store(self, timeout=30):
        return Store(self, timeout)

    def start_name_server(self):
        settings = self.home / "resolv.conf"
        settings.write_text(f"nameserver {address(NAME_SERVER)}\n")
        run("mount", "--bind", settings, "/etc/resolv.conf")
        self.write_zone()
        command = ["dnsmasq", "--no-daemon", "--conf-file=/dev/null", "--no-resolv", "--no-hosts"]
        command += ["--local=/#/", f"--addn-hosts={self.home}/zone"]
        with open(self.logs / "dnsmasq.log", "w") as log:
            self.name_server = spawn([*self.network.enter(NAME_SERVER), *command], stderr=log)
        self.wait_for_zone()

    def published_hosts(self):
        return {self.hosts[index] for index in self.published}

    def write_zone(self):
        lines = [f"{address(host)} {host_name(index)}\n" for index, host in enumerate(self.hosts)]
        lines += [f"{address(host)} {CLUSTER_NAME}\n" for host in self.published_hosts()]
        lines.append(f"{address(BALANCER)} {BALANCER_NAME}\n")
        (self.home / "zone").write_text("".join(lines))

    def wait_for_zone(self):
        def is_current():
            found = socket.gethostbyname_ex(CLUSTER_NAME)[2]
            return set(found) == set(map(address, self.published_hosts()))

        wait_until(is_current, "the name server", ignoring=[OSError])

    def update_zone(self):
        self.write_zone()
        self.name_server.send_signal(signal.SIGHUP)
        self.wait_for_zone()

    def move(self, index, host):
        """Points a member's name at another host, where it runs from its next start."""
        self.hosts[index] = host
        self.update_zone()

    def publish(self, members):
        self.published = set(members)
        self.update_zone()

    def start_balancer(self):
        log = self.logs / "haproxy.log"
        self.balancer = Balancer(self.network.enter(BALANCER), self.tls.ca, log)

    def wait_for_balancer(self, hosts=None):
        if self.balancer:
            self.balancer.wait_for_hosts(hosts or self.published_hosts())

    def connected_processes(self, index):
        """Returns the IDs of the applications' processes that have a connection to a member."""
        command = [*self.network.enter(APPLICATIONS), "ss", "-Hntp", "state", "established"]
        table = subprocess.check_output(command, text=True)
        forwarded = self.balancer.destinations() if self.balancer else {}
        return {
            int(pid)
            for local, peer, users in re.findall(r"(\S+) +(\S+) +users:(.*)", table)
            if forwarded.get(local, peer) == f"{address(self.hosts[index])}:{PORT}"
            for pid in re.findall(r"pid=(\d+)", users)
        }

    @contextlib.contextmanager
    def delaying_disk(self, milliseconds):
        """Delays each write to the affected member's log."""
        self.disk_fault_file.write_text(f"disk {milliseconds}\n")
        yield
        self.disk_fault_file.write_text("")

    @contextlib.contextmanager
    def powering_off(self, *hosts):
        """Kills every process on the hosts without closing a connection, and boots them on exit."""
        with self.network.separating(hosts, [*HOSTS, CLIENT]):
            for index in [index for index in self.processes if self.hosts[index] in hosts]:
                self.kill(index)
            for host in hosts:
                wait_until(lambda: not self.kill_processes(host), "the processes to exit")
            yield
            for host in hosts:
                self.network.boot(host)

    def kill_processes(self, host):
        """Returns whether the host had any."""
        holder, had_any = self.network.namespace(host), False
        for namespace in Path("/proc").glob("[0-9]*/ns/net"):
            # The process may have exited.
            with contextlib.suppress(OSError):
                if namespace != holder and namespace.samefile(holder):
                    os.kill(int(namespace.parts[2]), signal.SIGKILL)
                    had_any = True
        return had_any

    @contextlib.contextmanager
    def writing(self, byte_count, per_second):
        """Keeps overwriting a key that no application uses."""
        is_done, writer_count = threading.Event(), 4

        def write(due):
            store = self.store()
            while not is_done.wait(due - time.monotonic()):
                due = time.monotonic() + writer_count / per_second
                with contextlib.suppress(*REQUEST_ERRORS):
                    store.put("ballast", "x" * byte_count)

        with ThreadPoolExecutor(writer_count) as pool:
            starts = [time.monotonic() + number / per_second for number in range(writer_count)]
            writers = [pool.submit(write, start) for start in starts]
            try:
                yield
            finally:
                is_done.set()
                for writer in writers:
                    writer.result()

    def applied_index(self, index):
        return int(self.call(index, "maintenance/status")["raftAppliedIndex"])

    def serves(self, index, timeout=3):
        """Returns whether a member answers a linearizable read."""
        try:
            return self.request(index, "kv/range", timeout, key="AA==")[0] == 200
        except REQUEST_ERRORS:
            return False

    def is_disk_full(self):
        return "can't store log entries" in self.log(AFFECTED).read_text()

    def did_free_space(self):
        """A member must resume without a restart."""
        self.check_running()

    def create(self):
        for index in VOTERS:
            self.start(index)
        self.wait_until_ready()
        rules = "write app/", "lock app/", "write /service/", "write redis/0/app:"
        self.token_file.write_text(self.add_user(USER, *rules))
        self.admin("user", "password", USER, stdin=PASSWORD)
        # A node's first check of a password can outlast etcdctl's timeout on a busy machine.
        for index in VOTERS:
            wait_until(lambda: self.log_in(USER, index), "a login", ignoring=REQUEST_ERRORS)

    def check_start(self, leader):
        assert self.leader() == leader, "the leader changed before the incident"

    def check_unavailable(self, index):
        assert not self.serves(index), "the affected member still serves reads"

    def check_end(self, trial):
        self.check_running()
        self.wait_for_balancer()

    def log_in(self, user, index=HEALTHY):
        return self.call(index, "auth/authenticate", name=user, password=PASSWORD)["token"]

    def wait_until_listening(self, *indexes):
        for index in indexes:
            wait_until(lambda: self.served_certificate(index), "a node", ignoring=[OSError])

    def change_members(self, *arguments):
        files = [f"--tls-{name}={path}" for name, path in self.tls._asdict().items()]
        # The other saved endpoints may be empty nodes, which would reject the change.
        arguments += ("--endpoints", self.endpoint(HEALTHY), *files)
        return self.admin("member", *arguments)

    def add_members(self, *indexes):
        self.wait_until_listening(*indexes)
        self.change_members("add", *map(self.endpoint, indexes))

    def replace(self, old, new):
        self.start(new)
        self.wait_until_listening(new)
        self.change_members("replace", str(old + 1), self.endpoint(new), "--yes")

    def back_up(self):
        self.admin("backup", "create", self.backup)

    def prepare_restore(self):
        for index in VOTERS:
            self.start(index)
        self.wait_until_listening(*VOTERS)

    def restore(self):
        self.admin("init", "--restore", self.backup)

    def force_new_cluster(self, index):
        run(self.bin_dir / "kvd", "--force-new-cluster", "--data-dir", self.data(index), "--yes")

    def recover(self, survivor, others):
        self.stop(survivor)
        self.force_new_cluster(survivor)
        for index in survivor, *others:
            self.start(index)
        wait_until(lambda: self.serves(survivor), "the survivor")
        self.add_members(*others)
