#!/usr/bin/env python3
"""Measures how well a node isolates its clients from each other.

usage: isolation.py [SCENARIO ...]

Scenarios: connections, ranges, responses, stalled (default: all). Each starts a three-node cluster
and prints one line per load. A load fails if it causes an election, an error, or a disconnect.

Needs Linux, etcd, etcdctl, and release builds of kvd and kvbench (./cluster.sh build kvbench).
ROOST_BIN and ETCD_BIN override the directories of Roost and the etcd server. ROOST_SOAK_SECONDS
sets the duration of each load in `connections` (default: 300).
"""

import contextlib
import http.client
import json
import os
import re
import resource
import socket
import struct
import subprocess
import sys
import threading
import time
from pathlib import Path

sys.dont_write_bytecode = True
sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "Interop/support"))

from node_processes import BIN, ENVIRONMENT, REQUEST_ERRORS, EtcdCluster, RoostCluster

SOAK_SECONDS = int(os.environ.get("ROOST_SOAK_SECONDS", 300))
failures = []


class Leader:
    """The node that leads a Roost or etcd cluster when this object is created."""

    def __init__(self, nodes):
        self.nodes, self.index = nodes, nodes.leader()
        self.port, self.pid = nodes.ports[self.index], nodes.processes[self.index].pid

    def etcdctl(self, *arguments, text=None):
        command = ["etcdctl", f"--endpoints=127.0.0.1:{self.port}", "--command-timeout=120s"]
        return subprocess.run(
            [*command, *arguments], input=text, env=ENVIRONMENT, capture_output=True, check=True
        ).stdout

    def term(self):
        return self.nodes.call(self.index, "maintenance/status", timeout=120)["raftTerm"]

    def bench(self, options):
        command = f"{BIN}/kvbench {options} --quiet --endpoints 127.0.0.1:{self.port}".split()
        lines = subprocess.run(command, capture_output=True, check=True).stdout.splitlines()
        result = json.loads(lines[-1]) if lines else {}
        assert not result.get("errors"), f"{result['errors']} errors"
        return result

    def http(self, method, path, body=None):
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", self.port, 30)) as client:
            client.request(method, path, body)
            response = client.getresponse()
            assert response.status == 200, f"{method} {path} returned {response.status}"
            return response.read()

    def resident_mib(self):
        with open(f"/proc/{self.pid}/status") as status:
            return int(re.search(r"VmRSS:\s*(\d+)", status.read())[1]) >> 10

    def turn_counts(self):
        """Returns the number of turns in total, over 10 ms, and over 50 ms of elapsed time."""
        pattern = r'roost_event_loop_duration_seconds_bucket\{.*le="(.*?)"\} (\d+)'
        buckets = dict(re.findall(pattern, self.http("GET", "/metrics").decode()))
        total = int(buckets["+Inf"])
        return total, total - int(buckets["0.01"]), total - int(buckets["0.05"])


@contextlib.contextmanager
def cluster(kind=RoostCluster):
    with kind() as nodes:
        yield Leader(nodes)


def measure(leader, name, load):
    """Runs a load against Roost and prints its result and its effect on the leader."""
    term, turns, start = leader.term(), leader.turn_counts(), time.time()
    try:
        result = load() or "done"
        assert leader.term() == term, "caused an election"
    except (AssertionError, *REQUEST_ERRORS, subprocess.CalledProcessError) as error:
        result = f"FAILED: {error} {getattr(error, 'stderr', '') or ''}"
        failures.append(name)
    total, slow, very_slow = (new - old for new, old in zip(leader.turn_counts(), turns))
    print(
        f"{name}: {result} ({time.time() - start:.1f} s, {leader.resident_mib()} MiB; "
        f"of {total} turns, {slow} over 10 ms and {very_slow} over 50 ms)",
        flush=True,
    )


def varint(number):
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + varint(number >> 7)


def field(number, value):
    if isinstance(value, int):
        return varint(number << 3) + varint(value)
    return varint(number << 3 | 2) + varint(len(value)) + value


class GRPC:
    """A minimal gRPC client for small requests, which counts response bytes without decoding."""

    def __init__(self, port, tls=None, token=None):
        self.socket = socket.create_connection(("127.0.0.1", port), 120)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if tls:
            self.socket = tls.wrap_socket(self.socket, server_hostname="127.0.0.1")
        self.headers = {"content-type": "application/grpc"} | ({"token": token} if token else {})
        self.input, self.stream, self.unacknowledged = self.socket.makefile("rb"), -1, 0
        self.socket.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")
        self.send(4, 0, 0, struct.pack(">HI", 4, 2**31 - 1))
        self.send(8, 0, 0, struct.pack(">I", 2**30))

    def send(self, kind, flags, stream, body):
        self.socket.sendall(struct.pack(">IBI", len(body) << 8 | kind, flags, stream) + body)

    def start(self, method, message, is_last=True):
        self.stream += 2
        headers = {":path": "/etcdserverpb." + method, **self.headers}
        block = b"\x83\x86" + b"".join(
            b"\0%c%s%c%s" % (len(name), name.encode(), len(value), value.encode())
            for name, value in headers.items()
        )
        self.send(1, 4, self.stream, block)
        self.send(0, int(is_last), self.stream, struct.pack(">BI", 0, len(message)) + message)

    def read(self, calls=1, byte_count=None):
        """Reads until `calls` calls end or `byte_count` bytes arrive, and returns their count."""
        total = 0
        while calls and (byte_count is None or total < byte_count):
            header = self.input.read(9)
            assert len(header) == 9 and header[3] not in (3, 7), "disconnected"
            size = len(self.input.read(int.from_bytes(header[:3], "big")))
            if header[3] == 0:
                total += size
                self.unacknowledged += size
            elif header[3] == 4 and not header[4]:
                self.send(4, 1, 0, b"")
            elif header[3] == 6 and not header[4]:
                self.send(6, 1, 0, bytes(8))
            calls -= header[3] == 1 and header[4] & 1
            if self.unacknowledged > 2**28:
                self.send(8, 0, 0, struct.pack(">I", self.unacknowledged))
                self.unacknowledged = 0
        return total


def list_keys(client, count=1, limit=0, min_bytes=1):
    for _ in range(count):
        client.start("KV/Range", field(1, b"k") + field(2, b"l") + field(3, limit))
    size = client.read(count)
    assert size >= count * min_bytes, f"received only {size} bytes"
    return f"{size >> 20} MiB"


@contextlib.contextmanager
def in_background(*loads):
    """Repeats each load on its own thread until the block ends."""
    stop, errors = threading.Event(), []

    def repeat(load):
        try:
            while not stop.is_set():
                load()
        except (AssertionError, OSError) as error:
            errors.append(error)

    threads = [threading.Thread(target=repeat, args=[load]) for load in loads]
    for thread in threads:
        thread.start()
    try:
        yield
    finally:
        stop.set()
        for thread in threads:
            thread.join()
    assert not errors, errors[0]


def connections():
    with cluster() as leader:
        lease = json.loads(leader.http("POST", "/v1/leases?ttl=2s"))["lease"]

        def renew():
            leader.http("PUT", f"/v1/leases/{lease}")
            time.sleep(0.6)

        def many(system):
            options = f"--clients 10000 --connections 10000 --no-fill --seconds {SOAK_SECONDS}"
            with in_background(renew):
                result = leader.bench(f"put --system {system} {options}")
                return f"{result['per_second']:.0f} puts/s"

        def one_per_request():
            responses = []

            def put():
                responses.append(len(leader.http("PUT", "/v1/keys/k", "v")))

            with in_background(renew, *[put] * 16):
                time.sleep(SOAK_SECONDS)
            return f"{len(responses) // SOAK_SECONDS} puts/s"

        for system in ["roost", "etcd", "redis"]:
            measure(leader, f"10,000 connections, {system} protocol", lambda: many(system))
        measure(leader, "one connection per request", one_per_request)


def gets_beside_lists(leader, clients, limit):
    connections = [GRPC(leader.port) for _ in range(clients)]
    with in_background(*[lambda c=c: list_keys(c, limit=limit) for c in connections]):
        return leader.bench("get --system etcd --clients 1 --keys 1000 --no-fill")["per_second"]


def ranges():
    loads = {"pages of 500 keys": (1, 500), "four lists of 6 MB": (4, 20_000)}
    fill = "fill --system etcd --keys 100000 --clients 500"
    with cluster(EtcdCluster) as leader:
        leader.bench(fill)
        baseline = {name: gets_beside_lists(leader, *load) for name, load in loads.items()}
    with cluster() as leader:
        leader.bench(fill)
        for name, load in loads.items():
            measure(
                leader,
                f"small gets beside {name}",
                lambda: f"{gets_beside_lists(leader, *load) / baseline[name]:.2f} of etcd's rate",
            )
        leader.bench("put --keys 1000000 --clients 1000")
        script = b"\n" + b"get k --prefix --limit 1\n" * 128 + b"\n\n"
        for name, arguments, text in [
            ("128 counted ranges in a transaction", ["txn"], script),
            ("names of 1,000,000 keys", "get k --prefix --keys-only".split(), None),
            ("newest of 1,000,000 keys", "get k --prefix --sort-by MODIFY --limit 1".split(), None),
        ]:
            measure(leader, name, lambda: f"{len(leader.etcdctl(*arguments, text=text))} bytes")


def large_events(leader):
    watchers = [GRPC(leader.port) for _ in range(500)]
    for watcher in watchers:
        watcher.start("Watch/Watch", field(1, field(1, b"w")), is_last=False)
        watcher.read(byte_count=1)
    for _ in range(4):
        leader.http("PUT", "/v1/keys/w", "v" * 300_000)
    for watcher in watchers:
        assert watcher.read(byte_count=1_200_000) >= 1_200_000, "watch ended"


def responses():
    with cluster() as leader:
        leader.bench("fill --system etcd --keys 10000 --value-bytes 4096 --clients 64")
        for name, count, limit in [
            ("one list of 40 MB", 1, 10_000),
            ("3 lists of 25 MB on one connection", 3, 6000),
            ("16 lists of 6 MB on one connection", 16, 1500),
        ]:
            measure(leader, name, lambda: list_keys(GRPC(leader.port), count, limit, 4096 * limit))
        measure(leader, "500 watchers, 4 puts of 300 KB", lambda: large_events(leader))
        puts = "put --system etcd --connections 1 --outstanding 100 --value-bytes 1000000 --keys 50"
        measure(
            leader,
            "100 concurrent puts of 1 MB on one connection",
            lambda: f"{leader.bench(puts + ' --no-fill')['per_second']:.0f} puts/s",
        )
    with cluster() as leader:
        leader.bench("fill --keys 10000 --value-bytes 100000 --clients 16")
        measure(leader, "one list of 1 GB", lambda: list_keys(GRPC(leader.port), min_bytes=10**9))


def stalled():
    with cluster() as leader:
        leader.http("PUT", "/v1/keys/large", "v" * 1_500_000)
        leader.bench("fill --keys 1000")

        def load():
            options = "mix --clients 16 --keys 1000 --no-fill --warmup 0"
            baseline, memory, samples = leader.bench(options)["p99_us"], leader.resident_mib(), []
            sockets = [socket.create_connection(("127.0.0.1", leader.port)) for _ in range(50)]
            request = b"GET /v1/keys/large HTTP/1.1\r\nHost: localhost\r\n\r\n"
            with in_background(lambda: samples.append(leader.resident_mib()) or time.sleep(0.02)):
                for client in sockets:
                    client.sendall(request * 200)
                ratio = leader.bench(options)["p99_us"] / baseline
            return f"memory grew by {max(samples) - memory} MiB, p99 is {ratio:.2f} times as long"

        measure(leader, "50 clients that never read", load)


if __name__ == "__main__":
    scenarios = {run.__name__: run for run in [connections, ranges, responses, stalled]}
    if not set(sys.argv[1:]) <= set(scenarios):
        sys.exit(__doc__)
    hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard_limit, hard_limit))
    for name in sys.argv[1:] or scenarios:
        scenarios[name]()
    sys.exit(1 if failures else 0)
