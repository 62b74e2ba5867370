"""Network namespaces that are joined by links with limited bandwidth, delay, and loss.

Every host has a TUN device, and a process relays the packets between them, so the kernel needs no
netem. The caller must be root in a network namespace of its own, which becomes the clients' host.
"""

import contextlib
import ctypes
import errno
import fcntl
import heapq
import itertools
import math
import multiprocessing
import os
import random
import select
import signal
import struct
import subprocess
import time
from pathlib import Path

from .node_processes import RoostCluster, spawn, wait_until

TUNSETIFF, IFF_TUN, IFF_NO_PI = 0x400454CA, 0x1, 0x1000
CLIENT = 99
PORT = 7401


def address(host):
    return f"10.74.0.{host + 1}"


def open_device(host):
    device = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
    fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", b"wan%d" % host, IFF_TUN | IFF_NO_PI))
    return device


def relay(devices, delays, loss):
    """Forwards IPv4 packets until the parent exits. The caller's links have no loss."""
    # The parent ends the relay with SIGTERM, for which its own handler would print a traceback.
    signal.signal(signal.SIGTERM, signal.SIG_DFL)
    hosts = {device: host for host, device in devices.items()}
    queue, order, parent = [], itertools.count(), os.getppid()
    while os.getppid() == parent:
        timeout = max(queue[0][0] - time.monotonic(), 0) if queue else 1
        for device in select.select(list(hosts), [], [], timeout)[0]:
            packet = os.read(device, 1 << 16)
            source, target = hosts[device], packet[19] - 1
            if packet[0] >> 4 != 4 or target not in devices:
                continue
            delay = delays[source][target]
            if delay < math.inf and (CLIENT in (source, target) or random.random() >= loss):
                heapq.heappush(queue, (time.monotonic() + delay, next(order), target, packet))
        while queue and queue[0][0] <= time.monotonic():
            _, _, target, packet = heapq.heappop(queue)
            try:
                os.write(devices[target], packet)
            except OSError as error:
                # The device is down while its host boots.
                if error.errno != errno.EIO:
                    raise


class Network:
    """Hosts that are numbered from 0, and are `round_trip(host, other)` seconds apart."""

    def __init__(self, size, round_trip, loss=0, mtu=1500):
        self.mtu, self.holders = mtu, {}
        devices = {host: open_device(host) for host in [*range(size), CLIENT]}
        self.configure(CLIENT)
        for host in range(size):
            self.boot(host)
        context = multiprocessing.get_context("fork")
        self.delays = context.RawArray(ctypes.c_double * (CLIENT + 1), CLIENT + 1)
        for host, other in itertools.permutations(range(size), 2):
            self.delays[host][other] = round_trip(host, other) / 2
        context.Process(target=relay, args=(devices, self.delays, loss), daemon=True).start()

    def boot(self, host):
        """Gives a host a new namespace, which knows nothing of its earlier connections."""
        holder = spawn(["unshare", "--net", "sleep", "infinity"])
        name = Path(f"/proc/{holder.pid}/comm")
        wait_until(lambda: name.read_text() == "sleep\n", "a namespace")
        owner = host if host in self.holders else CLIENT
        self.run(owner, f"ip link set wan{host} netns {holder.pid}")
        self.holders[host] = holder
        self.configure(host)

    def configure(self, host):
        self.run(host, f"ip address add {address(host)}/24 dev wan{host}")
        self.run(host, f"ip link set wan{host} mtu {self.mtu} txqueuelen 5000 up")
        self.run(host, "ip link set lo up")

    def use_cubic(self):
        """Selects Linux's default congestion control, whichever this machine has configured."""
        for host in [*self.holders, CLIENT]:
            self.run(host, f"ip route add 10.74.0.0/25 dev wan{host} congctl cubic")

    def namespace(self, host):
        return Path(f"/proc/{self.holders[host].pid}/ns/net")

    def enter(self, host):
        return [] if host == CLIENT else ["nsenter", f"--net={self.namespace(host)}"]

    def run(self, host, command):
        subprocess.run(self.enter(host) + command.split(), check=True)

    def set_distance(self, hosts, others, round_trip):
        """Changes the links between two groups of hosts, and returns their previous delays."""
        links = [*itertools.product(hosts, others), *itertools.product(others, hosts)]
        saved = {(source, target): self.delays[source][target] for source, target in links}
        for source, target in links:
            self.delays[source][target] = round_trip / 2
        return saved

    @contextlib.contextmanager
    def delaying(self, hosts, others, round_trip):
        saved = self.set_distance(hosts, others, round_trip)
        try:
            yield
        finally:
            for (source, target), delay in saved.items():
                self.delays[source][target] = delay

    def separating(self, hosts, others):
        """Drops the packets between two groups of hosts."""
        return self.delaying(hosts, others, math.inf)

    @contextlib.contextmanager
    def throttling(self, hosts, target, kilobits):
        """Limits what each of the hosts sends to the target. Packets wait, and aren't dropped."""
        for host in hosts:
            device = f"dev wan{host}"
            for command in (
                # A larger packet would occupy the link for seconds.
                f"ip route add {address(target)} {device} mtu 1500",
                f"tc qdisc add {device} root handle 1: htb",
                f"tc class add {device} parent 1: classid 1:1 htb rate 1gbit quantum 1500",
                f"tc qdisc add {device} parent 1:1 tbf rate {kilobits}kbit burst 2k limit 16m",
                f"tc filter add {device} protocol ip u32 match ip dst {address(target)} flowid 1:1",
            ):
                self.run(host, command)
        yield
        # Deleting a queue drops its packets, which TCP would resend only after many seconds.
        for host in hosts:
            limits = "rate 1gbit burst 1m limit 16m"
            self.run(host, f"tc qdisc change dev wan{host} parent 1:1 tbf {limits}")
        time.sleep(1)
        for host in hosts:
            self.run(host, f"tc qdisc delete dev wan{host} root")
            self.run(host, f"ip route delete {address(target)}")


class DistantMembers:
    """A mixin for a cluster whose members are `round_trip(index, other)` seconds apart."""

    def __init__(self, size, round_trip, loss=0, mtu=1500, spare_hosts=0, **options):
        super().__init__(size, endpoints=list(map(self.endpoint, range(size))), **options)
        self.network = Network(size + spare_hosts, round_trip, loss, mtu)
        # The host of each member.
        self.hosts = list(range(size))

    def endpoint(self, index):
        return f"{address(index)}:{PORT}"

    def isolating(self, index):
        """Drops the packets between a member and the others. Clients can still reach it."""
        return self.network.separating([self.hosts[index]], self.hosts)

    def command(self, index):
        return [*self.network.enter(self.hosts[index]), *super().command(index)]

    def limit_bandwidth(self, megabits):
        """Limits what each member sends in total."""
        burst = max(32_000, megabits * 1000)
        for index in self.hosts:
            self.network.run(
                index,
                f"tc qdisc add dev wan{index} root tbf rate {megabits}mbit "
                f"burst {burst} latency 50ms",
            )

    def received_bytes(self, index):
        table = Path(f"/proc/{self.network.holders[index].pid}/net/dev").read_text()
        return int(table.split(f"wan{index}:")[1].split()[0])


class DistantCluster(DistantMembers, RoostCluster):
    def command(self, index):
        return [*super().command(index), "--allow-remote"]
