"""Runs nodes and clients on hosts that differ from a developer's machine."""

import concurrent.futures
import contextlib
import fcntl
import os
import select
import shutil
import signal
import socket
import socketserver
import struct
import subprocess
import tempfile
import threading
import time
from pathlib import Path

import pytest
import roost

from support.node_processes import BIN, STABLE_LEADER, RoostCluster, freeze, spawn, wait_until
from support.programs import run
from support.virtual_network import CLIENT, DistantCluster

pytestmark = [
    pytest.mark.nightly,
    pytest.mark.root,
    pytest.mark.unshare("--net", "--mount"),
    pytest.mark.requires("ip", "ss", "openssl"),
]

NAMED_ENDPOINTS = [f"node{number}.test:741{number}" for number in (1, 2, 3)]


@pytest.fixture(autouse=True)
def loopback():
    shell("ip link set lo up")


def shell(command):
    return subprocess.check_output(command, shell=True, text=True)


def replace_file(path, text):
    with tempfile.NamedTemporaryFile("w") as file:
        print(text, file=file, flush=True)
        shell(f"mount --bind {file.name} {path}")


def serve(server):
    server.daemon_threads = True
    threading.Thread(target=server.serve_forever, daemon=True).start()


class NameServer(socketserver.ThreadingUDPServer):
    """Gives every name the same addresses after `delay` seconds, or fails if there are none."""

    def __init__(self, *addresses):
        super().__init__(("127.0.0.1", 53), None)
        self.addresses = addresses
        self.delay = 0
        replace_file("/etc/resolv.conf", "nameserver 127.0.0.1\noptions timeout:30")
        serve(self)

    def finish_request(self, request, client):
        query = request[0]
        question = query[12 : query.index(0, 12) + 5]
        family = socket.AF_INET if question[-3] == 1 else socket.AF_INET6
        records = []
        for address in self.addresses:
            with contextlib.suppress(OSError):
                data = socket.inet_pton(family, address)
                records.append(
                    b"\xc0\x0c" + question[-4:] + struct.pack(">IH", 0, len(data)) + data
                )
        header = struct.pack(">5H", 0x8180 if self.addresses else 0x8182, 1, len(records), 0, 0)
        time.sleep(self.delay)
        self.socket.sendto(query[:2] + header + question + b"".join(records), client)


class Proxy(socketserver.ThreadingTCPServer):
    """Forwards connections to a port, and closes those that are idle for two seconds."""

    def __init__(self, port):
        super().__init__(("127.0.0.1", 0), None)
        self.port = port
        serve(self)

    def finish_request(self, client, _):
        with (
            contextlib.suppress(OSError),
            socket.create_connection(("127.0.0.1", self.port)) as node,
        ):
            while ready := select.select([client, node], [], [], 2)[0]:
                if not (data := ready[0].recv(65536)):
                    break
                (node if ready[0] is client else client).sendall(data)


class NamedCluster(RoostCluster):
    def __init__(self):
        super().__init__(3, STABLE_LEADER, is_secure=True, endpoints=NAMED_ENDPOINTS)

    def is_ready(self, index):
        # Python's own HTTP client would wait for a dead address.
        return (
            self.kvctl("put", "k", "v", "--endpoints", self.endpoints[index], "--timeout", "1m")
            is not None
        )


def python_client(nodes):
    return roost.Client(nodes.endpoints, **(nodes.tls._asdict() if nodes.tls else {}))


def kvctl_without_timeout(nodes, *arguments):
    """Runs kvctl as an operator would. With a timeout, it would keep retrying."""
    run(BIN / "kvctl", *arguments, env=nodes.admin_environment | {"ROOST_TIMEOUT": ""})


def check_clients(nodes):
    commands = ["status", "member list", "member priority 1 2", "put k v", "backup create file"]
    commands += ["setting list", "lock name -- true"]
    with concurrent.futures.ThreadPoolExecutor(len(commands)) as pool:
        list(pool.map(lambda line: nodes.kvctl("--timeout", "30s", *line.split()), commands))
    kvctl_without_timeout(nodes, "status")
    client = python_client(nodes)
    with client.lock("name"):
        assert client.get("k").value == b"v"


def restart(nodes, index):
    nodes.kill(index)
    nodes.start(index)


def test_works_with_slow_name_server():
    names = NameServer("127.0.0.1")
    with NamedCluster() as nodes:
        names.delay = 5
        for index in range(3):
            restart(nodes, index)
        nodes.kvctl("put", "k", "v", "--timeout", "20s")
        check_clients(nodes)


def test_replaces_member_when_empty_node_answers_first():
    names = NameServer("127.0.0.1")
    replace_file("/etc/hosts", "127.0.0.1 localhost node1.test")
    with NamedCluster() as nodes:
        nodes.kill(0)
        shutil.rmtree(nodes.data(0))
        nodes.start(0)
        wait_until(lambda: nodes.log(0).read_text().count("listening on") == 2, "the empty node")
        names.delay = 5
        nodes.kvctl("member", "replace", "1", "--yes", "--timeout", "1m")


def test_keeps_working_after_name_server_fails():
    names = NameServer("127.0.0.1")
    with NamedCluster() as nodes:
        client = python_client(nodes)
        client.put("k", "v")
        names.addresses = []
        for index in range(3):
            # The stall is long enough for the members to drop their connections too.
            freeze(nodes.processes[index])
            time.sleep(12)
            client.put("k", "v")
            nodes.processes[index].send_signal(signal.SIGCONT)


def test_works_with_only_ipv6():
    NameServer("::1")
    with NamedCluster() as nodes:
        check_clients(nodes)


def test_works_with_ipv6_disabled():
    Path("/proc/sys/net/ipv6/conf/all/disable_ipv6").write_text("1")
    NameServer("::1", "127.0.0.1")
    with NamedCluster() as nodes:
        check_clients(nodes)


def test_skips_dead_first_address():
    shell("ip link add dead up type veth peer name other && ip link set other up")
    shell("ip link set dead arp off && ip address add 2001:db8::1/64 dev dead nodad")
    NameServer("2001:db8::2", "127.0.0.1")
    assert socket.getaddrinfo("node.test", 1)[0][4][0] == "2001:db8::2"
    with NamedCluster() as nodes:
        check_clients(nodes)


def test_serves_distant_client():
    with DistantCluster(3, lambda *_: 0, flags=STABLE_LEADER, is_secure=True) as nodes:
        with nodes.network.delaying([CLIENT], range(3), 0.6):
            check_clients(nodes)


def test_works_through_proxy_with_idle_timeout():
    with RoostCluster(1) as nodes:
        endpoint = f"127.0.0.1:{Proxy(nodes.ports[0]).server_address[1]}"
        client = roost.Client(endpoint)
        with client.lock("a", ttl=15), client.mirror("k") as mirror:
            waiter = spawn([BIN / "kvctl", "--endpoints", endpoint, "lock", "a", "--", "true"])
            command = "lock b --ttl 15s -- sleep 20".split()
            kvctl_without_timeout(nodes, "--endpoints", endpoint, *command)
            client.put("k", "v")
            wait_until(lambda: "k" in mirror, "the change")
        assert waiter.wait(60) == 0


def test_enables_keepalive_on_every_connection():
    with RoostCluster(3) as nodes:
        spawn([BIN / "kvctl", "--endpoints", nodes.endpoints[0], "lock", "a", "--", "sleep", "9"])
        client = python_client(nodes)
        client.put("k", "v")

        def all_have_timers():
            lines = shell("ss -Htonp state established").splitlines()
            return "kvctl" in "".join(lines) and all("(keepalive," in line for line in lines)

        wait_until(all_have_timers, "keepalive timers", timeout=9)


def test_works_under_cpu_quota():
    """Gives each node a tenth of a core, for which the kernel stops it for 90 ms at a time."""
    is_v1 = os.path.isdir("/sys/fs/cgroup/cpu")
    with contextlib.ExitStack() as cleanup, RoostCluster(3) as nodes:
        for process in nodes.processes.values():
            group = Path("/sys/fs/cgroup", "cpu" * is_v1, f"roost-{process.pid}")
            group.mkdir()
            cleanup.callback(group.rmdir)
            (group / ("cpu.cfs_quota_us" if is_v1 else "cpu.max")).write_text("10000")
            (group / "cgroup.procs").write_text(str(process.pid))
        client = python_client(nodes)
        with client.lock("a", ttl=5), concurrent.futures.ThreadPoolExecutor(8) as pool:
            list(pool.map(lambda number: client.put(f"k{number}", "v" * 10_000), range(5000)))
            check_clients(nodes)


def test_runs_in_restricted_account():
    """Uses a read-only root, an unknown user without a home, and a volume's top directory."""
    with RoostCluster(1, autostart=False) as nodes:
        for name in ("kvd", "kvctl"):
            shutil.copy(BIN / name, nodes.home)
        nodes.bin_dir = nodes.home
        nodes.home.chmod(0o755)
        data = nodes.data(0)
        (data / "lost+found").mkdir(0o700, parents=True)
        os.chown(data, 54321, 54321)
        mounts = f'mount --bind {data} {data} && mount -o remount,bind,ro / && exec "$@"'
        wrapper = ["unshare", "--mount", "sh", "-c", mounts, "sh", "setpriv", "--clear-groups"]
        wrapper += ["--reuid=54321", "--regid=54321", "env", "-i", "--chdir=/"]
        kvctl = [*wrapper, nodes.home / "kvctl", "--endpoints", f"unix:{data}/admin.socket"]
        for _ in range(2):
            nodes.start(0, wrapper=wrapper)
            nodes.wait_until_ready()
            for line in ("put k v", "lock a -- /bin/true", "status"):
                subprocess.run([*kvctl, *line.split()], check=True, stdout=subprocess.DEVNULL)
            nodes.kill(0)


def test_keeps_serving_with_stopped_log_reader():
    reader, writer = os.pipe()
    size = fcntl.fcntl(writer, fcntl.F_GETPIPE_SZ)
    os.write(writer, bytes(size))
    with RoostCluster(1, autostart=False) as nodes:
        node = nodes.processes[0] = spawn(nodes.command(0), stderr=writer)
        nodes.wait_until_ready(30)
        check_clients(nodes)
        os.read(reader, size)
        node.terminate()
        assert node.wait(30) == 0
        assert b"dropped" in os.read(reader, size)


def test_starts_with_closed_standard_streams():
    with RoostCluster(1, autostart=False) as nodes:
        nodes.start(0, wrapper=["sh", "-c", 'exec "$@" <&- >&- 2>&-', "sh"])
        nodes.wait_until_ready(30)
        assert os.readlink(f"/proc/{nodes.processes[0].pid}/fd/2") == "/dev/null"


def test_exits_with_74_at_file_size_limit():
    with RoostCluster(1, autostart=False) as nodes:
        nodes.start(0, wrapper=["prlimit", "--fsize=100000"])
        assert nodes.processes[0].wait(60) == 74
        assert "errno 27" in nodes.log(0).read_text()
