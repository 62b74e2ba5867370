"""The hosts, the name server, and the cluster of one incident, and the operator's procedures."""

import base64
import contextlib
import os
import signal
import socket
import subprocess
from pathlib import Path

from node_processes import REQUEST_ERRORS, spawn, wait_until
from secure_cluster import SecureCluster
from virtual_network import CLIENT, PORT, address

# The hosts. The clients start on the member AFFECTED, and the harness uses the member HEALTHY.
HOSTS = range(8)
AFFECTED, HEALTHY, THIRD, SPARE, EMBEDDED, NAME_SERVER, APPLICATIONS, NEW_APPLICATIONS = HOSTS
VOTERS = AFFECTED, HEALTHY, THIRD
USER, PASSWORD = "app", "correct-horse"
# etcd's timing, with which the leader stays where it was put on a busy machine.
TIMING = ["--election-timeout", "1s", "--heartbeat-interval", "100ms"]
FLAGS = [*TIMING, "--no-busy-poll", "--segment-size", "16MiB"]


def host_name(index):
    return f"kv{index + 1}.roost.test"


def run(*command):
    subprocess.run(list(map(str, command)), check=True)


def encode(text):
    return base64.b64encode(text.encode()).decode()


def decode(text):
    return base64.b64decode(text).decode(errors="replace")


class Deployment(SecureCluster):
    """The caller must have its own network, mount, and process namespaces."""

    def __init__(self, logs, flags=FLAGS):
        super().__init__(flags, spare_hosts=len(HOSTS) - len(VOTERS), mtu=60000, autostart=False)
        self.logs, self.client_flags = logs, []
        self.token_file, self.backup = self.home / "app.token", self.home / "backup"
        for index in SPARE, EMBEDDED:
            self.hosts.append(index)
            self.endpoints.append(self.endpoint(index))
            self.data(index).parent.mkdir()
            self.kvctl("setup", "--add", self.endpoint(index))
        # `kvctl init` would make a member of every saved endpoint.
        self.kvctl("cluster", "remove", "roost")
        files = [f"--tls-{name}={path}" for name, path in self.tls._asdict().items()]
        self.kvctl("cluster", "add", "roost", ",".join(map(self.endpoint, VOTERS)), *files)
        self.start_name_server()
        # Patroni tries every member, but the embedded node has no frontends.
        for host in APPLICATIONS, NEW_APPLICATIONS:
            self.network.run(host, f"ip route add unreachable {address(EMBEDDED)}")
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

    def host_files(self, index):
        return self.setup / "hosts" / self.endpoint(index).replace(":", "_")

    def start_name_server(self):
        settings = self.home / "resolv.conf"
        settings.write_text(f"nameserver {address(NAME_SERVER)}\n")
        run("mount", "--bind", settings, "/etc/resolv.conf")
        self.write_zone()
        command = ["dnsmasq", "--no-daemon", "--conf-file=/dev/null", "--no-resolv", "--no-hosts"]
        command += ["--local=/#/", f"--addn-hosts={self.home}/zone"]
        with open(self.logs / "dnsmasq.log", "w") as log:
            self.name_server = spawn([*self.network.enter(NAME_SERVER), *command], stderr=log)
        self.wait_for_name(AFFECTED)

    def write_zone(self):
        lines = [f"{address(host)} {host_name(index)}\n" for index, host in enumerate(self.hosts)]
        (self.home / "zone").write_text("".join(lines))

    def wait_for_name(self, index):
        name, expected = host_name(index), address(self.hosts[index])
        wait_until(lambda: socket.gethostbyname(name) == expected, name, ignoring=[OSError])

    def move(self, index, host):
        """Points a member's name at another host, where it runs from its next start."""
        self.hosts[index] = host
        self.write_zone()
        self.name_server.send_signal(signal.SIGHUP)
        self.wait_for_name(index)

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

    def put(self, key, value, timeout=30):
        self.call(HEALTHY, "kv/put", timeout=timeout, key=encode(key), value=encode(value))

    def keys(self, timeout):
        """Returns the applications' keys."""
        bounds = {"key": encode("app/"), "range_end": encode("app0")}
        reply = self.call(HEALTHY, "kv/range", timeout=timeout, keys_only=True, **bounds)
        return [decode(entry["key"]) for entry in reply.get("kvs", [])]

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

    def add_members(self, *indexes, flags=()):
        self.wait_until_listening(*indexes)
        self.change_members("add", *map(self.endpoint, indexes), *flags)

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

    def recover(self, survivor, others):
        self.stop(survivor)
        run(self.bin_dir / "kvd", "--force-new-cluster", "--data-dir", self.data(survivor), "--yes")
        for index in survivor, *others:
            self.start(index)
        wait_until(lambda: self.serves(survivor), "the survivor")
        self.add_members(*others)
