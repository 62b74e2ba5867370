"""Checks that a heavy client causes no election, error, or disconnect.

Each load targets the leader of a new three-node cluster with the default timeouts.
"""

import contextlib
import http.client
import json
import os
import socket
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from support.node_processes import BIN, ENVIRONMENT, REQUEST_ERRORS, RoostCluster, wait_until
from support.prerequisites import require_file

from .raw_grpc import GRPC, field

pytestmark = [pytest.mark.nightly, pytest.mark.timed, pytest.mark.usefixtures("max_descriptors")]

# The Swift soak tests read this variable too.
SOAK_SECONDS = int(os.getenv("ROOST_SOAK_SECONDS", 300))
# The arguments and the input of etcdctl, for requests that visit every key.
SCANS = {
    "128-counted-ranges": ("txn", b"\n" + b"get k --prefix --limit 1\n" * 128 + b"\n\n"),
    "all-names": ("get k --prefix --keys-only", None),
    "newest-key": ("get k --prefix --sort-by MODIFY --limit 1", None),
}


class Leader:
    """The node that leads a cluster when this object is created."""

    def __init__(self, nodes):
        self.nodes, self.index = nodes, nodes.leader()
        self.port = nodes.ports[self.index]

    def etcdctl(self, *arguments, text=None):
        command = ["etcdctl", f"--endpoints=127.0.0.1:{self.port}", "--command-timeout=120s"]
        options = {"input": text, "stdout": subprocess.DEVNULL, "env": ENVIRONMENT}
        subprocess.run([*command, *arguments], check=True, **options)

    def term(self):
        return self.nodes.call(self.index, "maintenance/status", timeout=120)["raftTerm"]

    def bench(self, options):
        program = require_file(BIN / "kvbench", "run ./cluster.sh build kvbench")
        command = [program, *options.split(), "--quiet", "--endpoints", f"127.0.0.1:{self.port}"]
        lines = subprocess.check_output(command, env=ENVIRONMENT).splitlines()
        result = json.loads(lines[-1]) if lines else {}
        assert not result.get("errors"), f"{result['errors']} errors"

    def http(self, method, path, body=None, source=None):
        client = http.client.HTTPConnection("127.0.0.1", self.port, 30, source)
        with contextlib.closing(client):
            client.request(method, path, body)
            response = client.getresponse()
            assert response.status == 200, f"{method} {path} returned {response.status}"
            return response.read()

    @contextlib.contextmanager
    def keeping_term(self, handovers=0):
        term = int(self.term())
        yield
        assert int(self.term()) - term <= handovers, "the load caused an election"

    def keeping_lease(self, ttl="2s", source=None):
        """Returns a context in which a lease must survive."""
        lease = json.loads(self.http("POST", f"/v1/leases?ttl={ttl}"))["lease"]

        def renew():
            self.http("PUT", f"/v1/leases/{lease}", source=source)
            time.sleep(0.6)

        return in_background(renew)


@pytest.fixture
def leader(cleanup):
    return Leader(cleanup.enter_context(RoostCluster()))


def list_keys(client, count=1, limit=0, min_bytes=1):
    for _ in range(count):
        client.start("KV/Range", field(1, b"k") + field(2, b"l") + field(3, limit))
    size = client.read(count)
    assert size >= count * min_bytes, f"received only {size} bytes"


def wait_for_idle_disk(nodes):
    """Waits until the nodes have saved their snapshots and filled their next log segments."""

    def modification_times():
        return {path: path.stat().st_mtime_ns for path in nodes.home.glob("*/data/*")}

    def is_idle():
        before = modification_times()
        os.sync()
        time.sleep(3)
        return modification_times() == before

    wait_until(is_idle, "an idle disk", timeout=300, ignoring=[FileNotFoundError])


@contextlib.contextmanager
def in_background(*loads):
    """Repeats each load on its own thread until the block ends."""
    stop, errors = threading.Event(), []

    def repeat(load):
        try:
            while not stop.is_set():
                load()
        except (AssertionError, *REQUEST_ERRORS) as error:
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


@pytest.mark.parametrize("protocol", ["roost", "etcd", "redis"])
def test_renews_lease_beside_10000_writing_connections(leader, protocol):
    options = f"--clients 10000 --connections 10000 --no-fill --seconds {SOAK_SECONDS}"
    with (
        leader.keeping_term(),
        leader.keeping_lease(source=("127.0.0.2", 0)),
        # A new connection from the load's own address can wait for all 10,000 to be admitted.
        leader.keeping_lease(ttl="10s"),
    ):
        leader.bench(f"put --system {protocol} {options}")


def test_renews_lease_beside_one_connection_per_request(leader):
    def put():
        leader.http("PUT", "/v1/keys/k", "v")

    with leader.keeping_term(), leader.keeping_lease(), in_background(*[put] * 16):
        time.sleep(SOAK_SECONDS)


@pytest.mark.parametrize(
    "clients, limit", [(1, 500), (4, 20_000)], ids=["pages-of-500-keys", "4-lists-of-6MB"]
)
def test_serves_small_gets_beside_lists(leader, clients, limit):
    leader.bench("fill --system etcd --keys 100000 --clients 500")
    connections = [GRPC(leader.port) for _ in range(clients)]
    lists = [lambda client=client: list_keys(client, limit=limit) for client in connections]
    with leader.keeping_term(), in_background(*lists):
        leader.bench("get --system etcd --clients 1 --keys 1000 --no-fill")


@pytest.mark.requires("etcdctl")
@pytest.mark.parametrize("arguments, text", SCANS.values(), ids=list(SCANS))
def test_scans_million_keys_without_election(leader, arguments, text):
    leader.bench("put --keys 1000000 --clients 1000")
    with leader.keeping_term():
        leader.etcdctl(*arguments.split(), text=text)


@pytest.mark.parametrize(
    "count, limit",
    [(1, 10_000), (3, 6000), (16, 1500)],
    ids=["1-of-40MB", "3-of-25MB", "16-of-6MB"],
)
def test_sends_large_lists_on_one_connection(leader, count, limit):
    leader.bench("fill --system etcd --keys 10000 --value-bytes 4096 --clients 64")
    with leader.keeping_term():
        list_keys(GRPC(leader.port), count, limit, min_bytes=4096 * limit)


def test_sends_list_of_one_gigabyte(leader):
    # The fill saturates the shared disk, so it may move the leadership. etcd writes follow it.
    leader.bench("fill --system etcd --keys 10000 --value-bytes 100000 --clients 16")
    wait_for_idle_disk(leader.nodes)
    leader = Leader(leader.nodes)
    with leader.keeping_term():
        list_keys(GRPC(leader.port), min_bytes=10**9)


def test_sends_large_events_to_500_watchers():
    """Reads on all connections at once, because a node with full buffers closes stalled ones."""
    # After a failure, stopping the cluster first ends the reads.
    with ThreadPoolExecutor(500) as pool, RoostCluster() as nodes:
        leader = Leader(nodes)
        term = leader.term()
        watchers = [GRPC(leader.port) for _ in range(500)]
        for watcher in watchers:
            watcher.start("Watch/Watch", field(1, field(1, b"w")), is_last=False)
            watcher.read(byte_count=1)
        sizes = pool.map(lambda watcher: watcher.read(byte_count=1_200_000), watchers)
        for _ in range(4):
            leader.http("PUT", "/v1/keys/w", "v" * 300_000)
        assert min(sizes) >= 1_200_000, "a watch ended"
        assert leader.term() == term, "the load caused an election"


def test_accepts_100_concurrent_large_puts_on_one_connection(leader):
    options = "--connections 1 --outstanding 100 --value-bytes 1000000 --keys 50 --no-fill"
    # The puts saturate the shared disk, so the leader may hand over. No put may fail even then.
    with leader.keeping_term(handovers=1):
        leader.bench(f"put --system etcd --warmup 0 {options}")


def test_serves_others_beside_50_clients_that_never_read(leader, cleanup):
    leader.http("PUT", "/v1/keys/large", "v" * 1_500_000)
    leader.bench("fill --keys 1000")
    with leader.keeping_term():
        for _ in range(50):
            client = cleanup.enter_context(socket.create_connection(("127.0.0.1", leader.port)))
            client.sendall(b"GET /v1/keys/large HTTP/1.1\r\nHost: localhost\r\n\r\n" * 200)
        leader.bench("mix --clients 16 --keys 1000 --no-fill --warmup 0")
