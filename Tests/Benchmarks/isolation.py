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
import tempfile
import threading
import time

BIN = os.environ.get("ROOST_BIN", ".build/release")
ETCD = os.path.join(os.environ.get("ETCD_BIN", ""), "etcd")
SOAK_SECONDS = int(os.environ.get("ROOST_SOAK_SECONDS", 300))
os.environ["ETCDCTL_API"] = "3"
failures = []


def free_port():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return listener.getsockname()[1]


def spawn(arguments, **options):
    """Starts a child process that the kernel kills when this process exits, even on SIGKILL."""
    return subprocess.Popen(["setpriv", "--pdeathsig", "KILL", *arguments], **options)


class Cluster:
    """Three Roost or etcd nodes. `port` and `pid` are the leader's."""

    def __init__(self, system, directory, program=None, log_directory=None):
        program = program or (f"{BIN}/kvd" if system == "roost" else ETCD)
        self.ports, peer_ports = [[free_port() for _ in range(3)] for _ in range(2)]
        self.processes = []
        for node, port in enumerate(self.ports):
            if system == "roost":
                peers = ",".join(f"{n + 1}=127.0.0.1:{p}" for n, p in enumerate(self.ports))
                command = f"--id {node + 1} --cluster-id be9c --peers {peers} --bootstrap"
            else:
                peers = ",".join(f"n{n}=http://127.0.0.1:{p}" for n, p in enumerate(peer_ports))
                client, peer = f"http://127.0.0.1:{port}", f"http://127.0.0.1:{peer_ports[node]}"
                command = (
                    f"--name n{node} --initial-cluster {peers} --listen-client-urls {client} "
                    f"--advertise-client-urls {client} --listen-peer-urls {peer} "
                    f"--initial-advertise-peer-urls {peer}"
                )
            arguments = [program, *command.split(), "--data-dir", f"{directory}/{node}"]
            log_path = f"{log_directory}/{system}{node + 1}.log" if log_directory else os.devnull
            with open(log_path, "w") as log:
                self.processes.append(spawn(arguments, stderr=log))

    def find_leader(self):
        for _ in range(100):
            for self.port, process in zip(self.ports, self.processes):
                with contextlib.suppress(subprocess.CalledProcessError):
                    status = self.status()
                    if status.get("leader") == status["header"]["member_id"]:
                        self.pid = process.pid
                        return
            time.sleep(0.2)
        raise RuntimeError("no leader")

    def etcdctl_command(self, *arguments):
        endpoint = f"--endpoints=127.0.0.1:{self.port}"
        return ["etcdctl", endpoint, "--command-timeout=120s", *arguments]

    def etcdctl(self, *arguments, text=None):
        command = self.etcdctl_command(*arguments)
        return subprocess.run(command, input=text, capture_output=True, check=True).stdout

    def status(self):
        return json.loads(self.etcdctl("endpoint", "status", "-w", "json"))[0]["Status"]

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
        pattern = r'roost_turn_seconds_bucket\{.*le="(.*?)"\} (\d+)'
        buckets = dict(re.findall(pattern, self.http("GET", "/metrics").decode()))
        total = int(buckets["+Inf"])
        return total, total - int(buckets["0.01"]), total - int(buckets["0.05"])


@contextlib.contextmanager
def cluster(system="roost"):
    with tempfile.TemporaryDirectory() as directory:
        nodes = Cluster(system, directory)
        try:
            nodes.find_leader()
            yield nodes
        finally:
            for process in nodes.processes:
                process.kill()
                process.wait()


def measure(nodes, name, load):
    """Runs a load against Roost and prints its result and its effect on the leader."""
    term, turns, start = nodes.status()["raftTerm"], nodes.turn_counts(), time.time()
    try:
        result = load() or "done"
        assert nodes.status()["raftTerm"] == term, "caused an election"
    except (AssertionError, OSError, subprocess.CalledProcessError) as error:
        result = f"FAILED: {error} {getattr(error, 'stderr', '') or ''}"
        failures.append(name)
    total, slow, very_slow = (new - old for new, old in zip(nodes.turn_counts(), turns))
    print(
        f"{name}: {result} ({time.time() - start:.1f} s, {nodes.resident_mib()} MiB; "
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

    def __init__(self, port):
        self.socket = socket.create_connection(("127.0.0.1", port), 120)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.input, self.stream, self.unacknowledged = self.socket.makefile("rb"), -1, 0
        self.socket.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")
        self.send(4, 0, 0, struct.pack(">HI", 4, 2**31 - 1))
        self.send(8, 0, 0, struct.pack(">I", 2**30))

    def send(self, kind, flags, stream, body):
        self.socket.sendall(struct.pack(">IBI", len(body) << 8 | kind, flags, stream) + body)

    def start(self, method, message, is_last=True):
        self.stream += 2
        headers = {":path": "/etcdserverpb." + method, "content-type": "application/grpc"}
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
    with cluster() as nodes:
        lease = json.loads(nodes.http("POST", "/v1/leases?ttl=2s"))["lease"]

        def renew():
            nodes.http("PUT", f"/v1/leases/{lease}")
            time.sleep(0.6)

        def many(system):
            options = f"--clients 10000 --connections 10000 --no-fill --seconds {SOAK_SECONDS}"
            with in_background(renew):
                return f"{nodes.bench(f'put --system {system} {options}')['per_second']:.0f} puts/s"

        def one_per_request():
            responses = []

            def put():
                responses.append(len(nodes.http("PUT", "/v1/keys/k", "v")))

            with in_background(renew, *[put] * 16):
                time.sleep(SOAK_SECONDS)
            return f"{len(responses) // SOAK_SECONDS} puts/s"

        for system in ["roost", "etcd", "redis"]:
            measure(nodes, f"10,000 connections, {system} protocol", lambda: many(system))
        measure(nodes, "one connection per request", one_per_request)


def gets_beside_lists(nodes, clients, limit):
    connections = [GRPC(nodes.port) for _ in range(clients)]
    with in_background(*[lambda c=c: list_keys(c, limit=limit) for c in connections]):
        return nodes.bench("get --system etcd --clients 1 --keys 1000 --no-fill")["per_second"]


def ranges():
    loads = {"pages of 500 keys": (1, 500), "four lists of 6 MB": (4, 20_000)}
    fill = "fill --system etcd --keys 100000 --clients 500"
    with cluster("etcd") as nodes:
        nodes.bench(fill)
        baseline = {name: gets_beside_lists(nodes, *load) for name, load in loads.items()}
    with cluster() as nodes:
        nodes.bench(fill)
        for name, load in loads.items():
            measure(
                nodes,
                f"small gets beside {name}",
                lambda: f"{gets_beside_lists(nodes, *load) / baseline[name]:.2f} times etcd's rate",
            )
        nodes.bench("put --keys 1000000 --clients 1000")
        script = b"\n" + b"get k --prefix --limit 1\n" * 128 + b"\n\n"
        for name, arguments, text in [
            ("128 counted ranges in a transaction", ["txn"], script),
            ("names of 1,000,000 keys", "get k --prefix --keys-only".split(), None),
            ("newest of 1,000,000 keys", "get k --prefix --sort-by MODIFY --limit 1".split(), None),
        ]:
            measure(nodes, name, lambda: f"{len(nodes.etcdctl(*arguments, text=text))} bytes")


def large_events(nodes):
    watchers = [GRPC(nodes.port) for _ in range(500)]
    for watcher in watchers:
        watcher.start("Watch/Watch", field(1, field(1, b"w")), is_last=False)
        watcher.read(byte_count=1)
    for _ in range(4):
        nodes.http("PUT", "/v1/keys/w", "v" * 300_000)
    for watcher in watchers:
        assert watcher.read(byte_count=1_200_000) >= 1_200_000, "watch ended"


def responses():
    with cluster() as nodes:
        nodes.bench("fill --system etcd --keys 10000 --value-bytes 4096 --clients 64")
        for name, count, limit in [
            ("one list of 40 MB", 1, 10_000),
            ("3 lists of 25 MB on one connection", 3, 6000),
            ("16 lists of 6 MB on one connection", 16, 1500),
        ]:
            measure(nodes, name, lambda: list_keys(GRPC(nodes.port), count, limit, 4096 * limit))
        measure(nodes, "500 watchers, 4 puts of 300 KB", lambda: large_events(nodes))
        puts = "put --system etcd --connections 1 --outstanding 100 --value-bytes 1000000 --keys 50"
        measure(
            nodes,
            "100 concurrent puts of 1 MB on one connection",
            lambda: f"{nodes.bench(puts + ' --no-fill')['per_second']:.0f} puts/s",
        )
    with cluster() as nodes:
        nodes.bench("fill --keys 10000 --value-bytes 100000 --clients 16")
        measure(nodes, "one list of 1 GB", lambda: list_keys(GRPC(nodes.port), min_bytes=10**9))


def stalled():
    with cluster() as nodes:
        nodes.http("PUT", "/v1/keys/large", "v" * 1_500_000)
        nodes.bench("fill --keys 1000")

        def load():
            options = "mix --clients 16 --keys 1000 --no-fill --warmup 0"
            baseline, memory, samples = nodes.bench(options)["p99_us"], nodes.resident_mib(), []
            sockets = [socket.create_connection(("127.0.0.1", nodes.port)) for _ in range(50)]
            request = b"GET /v1/keys/large HTTP/1.1\r\nHost: localhost\r\n\r\n"
            with in_background(lambda: samples.append(nodes.resident_mib()) or time.sleep(0.02)):
                for client in sockets:
                    client.sendall(request * 200)
                ratio = nodes.bench(options)["p99_us"] / baseline
            return f"memory grew by {max(samples) - memory} MiB, p99 is {ratio:.2f} times as long"

        measure(nodes, "50 clients that never read", load)


if __name__ == "__main__":
    scenarios = {run.__name__: run for run in [connections, ranges, responses, stalled]}
    if not set(sys.argv[1:]) <= set(scenarios):
        sys.exit(__doc__)
    hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard_limit, hard_limit))
    for name in sys.argv[1:] or scenarios:
        scenarios[name]()
    sys.exit(1 if failures else 0)
