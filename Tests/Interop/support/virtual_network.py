"""Network namespaces that are joined by links with limited bandwidth, delay, and loss.

Every host has a TUN device, and a process relays the packets between them, so the kernel needs no
netem. The caller must be root in a network namespace of its own, which becomes the clients' host.
"""

import contextlib
import fcntl
import heapq
import itertools
import multiprocessing
import os
import random
import select
import struct
import subprocess
import time
from pathlib import Path

from node_processes import RoostCluster, spawn, wait_until

TUNSETIFF, IFF_TUN, IFF_NO_PI = 0x400454CA, 0x1, 0x1000
CLIENT = 99


def address(host):
    return f"10.74.0.{host + 1}"


def open_device(host):
    device = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
    fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", b"wan%d" % host, IFF_TUN | IFF_NO_PI))
    return device


def relay(devices, round_trip, loss, isolated):
    """Forwards IPv4 packets until the parent exits. The clients' links have no delay or loss."""
    hosts = {device: host for host, device in devices.items()}
    queue, order, parent = [], itertools.count(), os.getppid()
    while os.getppid() == parent:
        timeout = max(queue[0][0] - time.monotonic(), 0) if queue else 1
        for device in select.select(list(hosts), [], [], timeout)[0]:
            packet = os.read(device, 1 << 16)
            source, target = hosts[device], packet[19] - 1
            if packet[0] >> 4 != 4 or target not in devices:
                continue
            if CLIENT in (source, target):
                os.write(devices[target], packet)
            elif isolated.value not in (source, target) and random.random() >= loss:
                arrival = time.monotonic() + round_trip(source, target) / 2
                heapq.heappush(queue, (arrival, next(order), target, packet))
        while queue and queue[0][0] <= time.monotonic():
            _, _, target, packet = heapq.heappop(queue)
            os.write(devices[target], packet)


class DistantMembers:
    """A mixin for a cluster whose members are `round_trip(index, other)` seconds apart."""

    def __init__(self, size, round_trip, loss=0, mtu=1500, **options):
        endpoints = [f"{address(index)}:7400" for index in range(size)]
        super().__init__(size, endpoints=endpoints, **options)
        devices = {host: open_device(host) for host in [*range(size), CLIENT]}
        self.holders = [spawn(["unshare", "--net", "sleep", "infinity"]) for _ in range(size)]
        for index, holder in enumerate(self.holders):
            name = Path(f"/proc/{holder.pid}/comm")
            wait_until(lambda: name.read_text() == "sleep\n", "a namespace")
            self.run(CLIENT, f"ip link set wan{index} netns {holder.pid}")
        for host in devices:
            self.run(host, f"ip address add {address(host)}/24 dev wan{host}")
            self.run(host, f"ip link set wan{host} mtu {mtu} txqueuelen 5000 up")
            self.run(host, "ip link set lo up")
        context = multiprocessing.get_context("fork")
        self.isolated = context.RawValue("i", -1)
        arguments = devices, round_trip, loss, self.isolated
        context.Process(target=relay, args=arguments, daemon=True).start()

    @contextlib.contextmanager
    def isolating(self, index):
        """Drops the packets between a member and the others. Clients can still reach it."""
        self.isolated.value = index
        try:
            yield
        finally:
            self.isolated.value = -1

    def enter(self, host):
        return [] if host == CLIENT else ["nsenter", f"--net=/proc/{self.holders[host].pid}/ns/net"]

    def run(self, host, command):
        subprocess.run(self.enter(host) + command.split(), check=True)

    def command(self, index):
        return [*self.enter(index), *super().command(index)]

    def limit_bandwidth(self, megabits):
        """Limits what each member sends in total."""
        burst = max(32_000, megabits * 1000)
        for index in range(len(self.holders)):
            self.run(
                index,
                f"tc qdisc add dev wan{index} root tbf rate {megabits}mbit "
                f"burst {burst} latency 50ms",
            )

    def received_bytes(self, index):
        table = Path(f"/proc/{self.holders[index].pid}/net/dev").read_text()
        return int(table.split(f"wan{index}:")[1].split()[0])


class DistantCluster(DistantMembers, RoostCluster):
    def command(self, index):
        return [*super().command(index), "--allow-remote"]
