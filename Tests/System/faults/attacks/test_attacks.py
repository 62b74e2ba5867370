"""Checks that attacks and large crowds of clients don't disrupt a well-behaved client.

Each load targets the leader of a new three-node cluster with TLS and authentication. Meanwhile,
another user writes a key and renews a lease of 2 s. A load fails if it causes an election, makes
one of those requests fail, or takes a node over its memory limit, which is 512 MiB for attacks.
"""

import collections
import contextlib
import http.client
import json
import multiprocessing
import re
import selectors
import socket
import ssl
import struct
import time
from pathlib import Path

import pytest

from support.node_processes import RoostCluster

from .raw_grpc import GRPC, field

pytestmark = [
    pytest.mark.nightly,
    pytest.mark.timed,
    pytest.mark.requires("openssl"),
    pytest.mark.usefixtures("max_descriptors"),
]

ATTACK_SECONDS = 8


class Target(RoostCluster):
    """A cluster that accepts clients without certificates, and has a read-only user."""

    def __init__(self, memory_mib):
        super().__init__(is_secure=True)
        self.memory_mib, self.client_flags = memory_mib, []

    def command(self, index):
        limit = ["prlimit", f"--rss={self.memory_mib << 20}"] if self.memory_mib else []
        return [*limit, *super().command(index)]

    def prepare(self):
        self.port = self.ports[self.leader()]
        self.context = ssl.create_default_context(cafile=self.tls.ca)
        self.reader = self.add_user("reader", "read a", "read redis/")
        self.kvctl("put", "a", "v" * 100_000)

    def connect(self, source="127.0.0.1"):
        return socket.create_connection(("127.0.0.1", self.port), 60, (source, 0))

    def connect_tls(self, source="127.0.0.1", **options):
        return self.context.wrap_socket(
            self.connect(source), server_hostname="127.0.0.1", **options
        )

    def peak_mib(self):
        statuses = [
            Path(f"/proc/{node.pid}/status").read_text() for node in self.processes.values()
        ]
        return max(int(re.search(r"VmHWM:\s*(\d+)", status)[1]) for status in statuses) >> 10


class Bystander:
    def __init__(self, target):
        self.target, self.token = target, target.add_user("app", "write b")
        self.connect()
        self.lease = json.loads(self.request("POST", "/v1/leases?ttl=2s"))["lease"]

    def connect(self):
        self.connection = http.client.HTTPConnection("127.0.0.1")
        self.connection.sock = self.target.connect_tls(source="127.0.0.2")
        self.connection.sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

    def request(self, method, path, body=b""):
        self.connection.request(method, path, body, {"Authorization": f"Bearer {self.token}"})
        response = self.connection.getresponse()
        body = response.read()
        assert response.status == 200, f"{method} {path} returned {response.status}: {body}"
        return body

    def p99_ms(self, should_continue):
        """Writes 200 times per second. Renews the lease and reconnects twice per second."""
        samples, is_fresh = [], for_seconds(0)
        while should_continue():
            if not is_fresh():
                is_fresh = for_seconds(0.5)
                self.connect()
                self.request("PUT", f"/v1/leases/{self.lease}")
            start = time.monotonic()
            self.request("PUT", "/v1/keys/b", b"v")
            samples.append(time.monotonic() - start)
            time.sleep(max(0.005 - samples[-1], 0))
        self.request("PUT", f"/v1/leases/{self.lease}")
        return 1000 * sorted(samples)[len(samples) * 99 // 100]


def for_seconds(seconds):
    deadline = time.monotonic() + seconds
    return lambda: time.monotonic() < deadline


def flood(connect, data, open_count):
    """Sends `data` on one new connection after another, and never reads."""
    sockets, should_continue = collections.deque(maxlen=open_count), for_seconds(ATTACK_SECONDS)
    while should_continue():
        with contextlib.suppress(OSError):
            sockets.append(connect())
            sockets[-1].setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            sockets[-1].sendall(data)
        time.sleep(0.0005)


def handshakes(target):
    output = ssl.MemoryBIO()
    with contextlib.suppress(ssl.SSLWantReadError):
        target.context.wrap_bio(ssl.MemoryBIO(), output, server_hostname="a").do_handshake()
    flood(target.connect, output.read(), 3000)


def long_hellos(target):
    flood(target.connect, b"\x16\3\1\0\4\1\2\0\0", 15_000)


def unread_replies(target):
    request = "GET /v1/keys/a HTTP/1.1\r\nHost: 127.0.0.1\r\nAuthorization: Bearer %s\r\n\r\n"
    flood(target.connect_tls, (request % target.reader).encode() * 50, 500)


def create_watches(target, count, key_size):
    """Returns the number of watches that the node accepts on one connection."""
    client, accepted = GRPC(target.port, target.context, target.reader), 0
    client.start("Watch/Watch", field(1, field(1, b"a")), is_last=False)
    client.read(byte_count=1)
    for first in range(0, count, 100):
        for number in range(first, first + 100):
            message = field(1, field(1, (b"a%d" % number).ljust(key_size, b"x")))
            client.send(0, 0, client.stream, struct.pack(">BI", 0, len(message)) + message)
        data, replies = b"", []
        while len(replies) < 100:
            header = client.input.read(9)
            assert len(header) == 9, "disconnected"
            body = client.input.read(int.from_bytes(header[:3], "big"))
            data += body if header[3] == 0 else b""
            while len(data) >= 5 and len(data) >= (end := 5 + int.from_bytes(data[1:5], "big")):
                replies.append(data[:end])
                data = data[end:]
        accepted += sum(b"roost: " not in reply for reply in replies)
    return accepted


def long_watches(target):
    print(f"  {create_watches(target, 12_000, 8000)} watches were accepted")


def many_watches(target):
    assert create_watches(target, 100_000, 8) == 100_000, "watches were rejected"


def reconnecting_clients(target):
    """Starts 10,000 TLS handshakes at once, and logs in on each connection."""
    selector, sockets = selectors.DefaultSelector(), []
    poll_times = collections.deque([time.monotonic()], maxlen=3)

    def advance(client):
        with contextlib.suppress(ssl.SSLWantReadError):
            if selector.get_key(client).data != "sent":
                client.do_handshake()
                client.sendall(f"AUTH {target.reader}\r\n".encode())
                selector.modify(client, selectors.EVENT_READ, "sent")
            assert client.recv(100) == b"+OK\r\n", "a login failed"
            selector.unregister(client)

    def connect():
        sockets.append(target.connect_tls(do_handshake_on_connect=False))
        sockets[-1].setblocking(False)
        selector.register(sockets[-1], selectors.EVENT_READ)
        advance(sockets[-1])

    def poll(timeout):
        events = selector.select(timeout)
        poll_times.append(time.monotonic())
        for key, _ in events:
            try:
                advance(key.fileobj)
            except (AssertionError, OSError):
                # One process does the cryptography of all clients. If it left this one unattended
                # for most of the handshake timeout, the node was right to close the connection.
                if time.monotonic() - poll_times[0] < 4:
                    raise
                selector.unregister(key.fileobj)
                key.fileobj.close()
                connect()
        return events

    for number in range(10_000):
        connect()
        if number % 200 == 0:
            poll(0)
    while selector.get_map():
        assert poll(60), f"{len(selector.get_map())} clients are still waiting"
    print(f"  {len(sockets) - 10_000} clients were too slow and connected again")


def check_load(load, cleanup, memory_mib=None):
    target = cleanup.enter_context(Target(memory_mib))
    target.prepare()
    state, bystander = target.leader_and_term(), Bystander(target)
    baseline = bystander.p99_ms(for_seconds(4))
    process = multiprocessing.get_context("fork").Process(target=load, args=[target], daemon=True)
    start = time.monotonic()
    process.start()
    cleanup.callback(process.kill)
    latency = bystander.p99_ms(process.is_alive)
    seconds, peak = time.monotonic() - start, target.peak_mib()
    assert process.exitcode == 0, "the load failed"
    assert target.leader_and_term() == state, "the load caused an election"
    assert not memory_mib or peak < memory_mib, f"a node used {peak} MiB"
    ratio = latency / baseline
    print(f"p99 {latency:.1f} ms, {ratio:.1f} times as long ({seconds:.0f} s, {peak} MiB)")


@pytest.mark.parametrize("attack", [handshakes, long_hellos, unread_replies, long_watches])
def test_serves_other_user_within_memory_limit_during_attack(attack, cleanup):
    check_load(attack, cleanup, memory_mib=512)


@pytest.mark.parametrize("crowd", [many_watches, reconnecting_clients])
def test_serves_other_user_beside_crowd(crowd, cleanup):
    check_load(crowd, cleanup)
