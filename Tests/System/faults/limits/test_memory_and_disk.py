"""Fills a cluster with real memory and disk limits until it rejects writes, and then recovers it.

Strangers also flood a secure cluster's sockets. Each node runs in a memory cgroup, with its data on
a loop device.
"""

import concurrent.futures
import contextlib
import ctypes
import hashlib
import itertools
import shutil
import socket
import ssl
import struct
import subprocess
import time

import pytest

from support.node_processes import BIN, spawn, wait_until

from .machines import MEMORY_MIB, create_machines
from .redis_client import Redis, Rejected

pytestmark = [
    pytest.mark.nightly,
    pytest.mark.root,
    pytest.mark.requires("mkfs.ext4"),
    pytest.mark.usefixtures("max_descriptors"),
]

WRITERS = 8


def batch_keys(batch, size):
    count = max(1, min(250, 500_000 // size))
    return [f"key{batch * count + index:09}" for index in range(count)]


def value_of(key, size):
    return (hashlib.md5(key.encode()).hexdigest().encode() * (size // 32 + 1))[:size]


def write(machines, size, batches):
    """Writes batches through all nodes, and returns the successful ones and the rejections."""

    def run_writer(number):
        client, written = Redis(machines[number % len(machines)].port), []
        for batch in batches:
            pairs = [word for key in batch_keys(batch, size) for word in (key, value_of(key, size))]
            try:
                client("MSET", *pairs)
            except Rejected as error:
                return written, str(error)
            written.append(batch)
        return written, None

    with concurrent.futures.ThreadPoolExecutor(WRITERS) as pool:
        results = list(pool.map(run_writer, range(WRITERS)))
    return [batch for written, _ in results for batch in written], [e for _, e in results if e]


def verify(machine, size, batches):
    assert machine.key_count() == len(batches) * len(batch_keys(0, size))
    client = Redis(machine.port)
    for batch in batches[:: max(1, len(batches) // 100)]:
        keys = batch_keys(batch, size)
        assert client("MGET", *keys) == [value_of(key, size) for key in keys], f"batch {batch}"


def overwrite_during_snapshots(machines, size, batches):
    """Overwrites every key until each node has saved a snapshot."""
    counts = [machine.snapshot_count() for machine in machines]
    while any(machine.snapshot_count() == count for machine, count in zip(machines, counts)):
        _, errors = write(machines, size, iter(batches))
        assert not errors, errors


def restore(spare, backup):
    """Starts a node from a backup, after checking that it fails cleanly with too little memory."""
    spare.limit_memory(MEMORY_MIB // 4)
    spare.start("--restore", backup)
    status = spare.nodes.processes.pop(0).wait(120)
    log = spare.nodes.log(0).read_text()
    assert status > 0 and "need a node with" in log, (status, log)
    assert not list(spare.nodes.data(0).glob("*.snapshot*")), "the failed restore left a snapshot"
    spare.limit_memory(MEMORY_MIB)
    spare.start("--restore", backup)


@pytest.mark.parametrize("size", [100, 9_000, 1_000_000], ids="{}-byte-values".format)
def test_recovers_cluster_that_is_full_under_memory_and_disk_limits(size, cleanup):
    machines = create_machines(3, cleanup)
    kvctl = [BIN / "kvctl", "--endpoints", ",".join(machines[0].nodes.endpoints)]
    start = time.monotonic()

    def report(step, nodes=machines):
        peaks = [machine.peak_mib() for machine in nodes]
        print(f"  {time.monotonic() - start:4.0f} s  {step}; peak memory {peaks} MiB", flush=True)
        assert max(peaks) < MEMORY_MIB, "a node and its sockets exceeded the memory limit"

    for machine in machines:
        machine.start()
    for machine in machines:
        machine.key_count()
    try:
        batches, errors = write(machines, size, itertools.count())
    finally:
        report("filled")
    assert all(error.startswith("OOM storage quota exceeded") for error in errors), errors
    key_count = len(batches) * len(batch_keys(0, size))
    print(f"          {key_count} keys, {key_count * size >> 20} MiB of values: {errors[0]}")

    # A slow backup retains the old values for longer than any snapshot does.
    slow_backup = spawn(
        [*kvctl, "backup", "create", machines[0].nodes.home / "slow", "--rate", "1MiB"]
    )
    cleanup.callback(slow_backup.kill)
    overwrite_during_snapshots(machines, size, batches)
    slow_backup.kill()
    report("overwrote every key during snapshots and a backup")

    machines[2].kill()
    for _ in range(2):
        overwrite_during_snapshots(machines[:2], size, batches)
    machines[2].start()
    verify(machines[2], size, batches)
    report("caught up a member that had a full, outdated state")

    machines[1].kill()
    shutil.rmtree(machines[1].nodes.data(1))
    machines[1].start()
    replace = [*kvctl, "member", "replace", "2", "--yes", "--timeout", "120s"]
    wait_until(lambda: subprocess.run(replace).returncode == 0, "the replacement", 180)
    verify(machines[1], size, batches)
    report("replaced a member")

    for machine in machines:
        machine.kill()
    for machine in machines:
        machine.start()
    for machine in machines:
        verify(machine, size, batches)
    report("restarted")

    [spare] = create_machines(1, cleanup)
    backup = spare.nodes.home / "backup"
    subprocess.run(
        spare.confined(*kvctl, "backup", "create", backup, "--rate", "200MiB"), check=True
    )
    restore(spare, backup)
    verify(spare, size, batches)
    report("restored a backup", [spare])
    spare.kill()

    subprocess.run([*kvctl, "rm", "-r", "redis/", "--yes", "--timeout", "60s"], check=True)
    _, errors = write(machines, size, iter(batches[: len(batches) // 2]))
    assert not errors, errors
    report("deleted every key and wrote half of them again")


def flood_queue(port, context):
    """Yields unfinished handshakes, and then connections with input that waits behind them."""
    hello = ssl.MemoryBIO()
    with contextlib.suppress(ssl.SSLWantReadError):
        context.wrap_bio(ssl.MemoryBIO(), hello, server_hostname="127.0.0.1").do_handshake()
    hello = hello.read()
    for number in range(6000):
        connection = socket.create_connection(("127.0.0.1", port), 30)
        with contextlib.suppress(OSError):
            connection.send(hello + bytes(110_000 if number % 4 and number > 400 else 0))
        yield connection


def flood_with_output(port, context):
    """Yields connections that request a static file as their last request, and don't read it."""
    for _ in range(3000):
        connection = socket.socket()
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 2048)
        connection.settimeout(30)
        connection.connect(("127.0.0.1", port))
        connection = context.wrap_socket(connection, server_hostname="127.0.0.1")
        connection.sendall(b"GET /v1/openapi.json HTTP/1.0\r\nHost: 127.0.0.1\r\n\r\n")
        yield connection


def flood_out_of_order(port, _):
    """Yields connections that send a segment after a gap, and then ignore the node."""
    tcp_repair, tcp_repair_queue, tcp_queue_seq, so_attach_filter = 19, 20, 21, 26
    drop_all = ctypes.create_string_buffer(struct.pack("HBBI", 6, 0, 0, 0))
    program = struct.pack("HL", 1, ctypes.addressof(drop_all))
    payload = bytes(60_000)
    with socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_TCP) as raw:
        for _ in range(3000):
            connection = socket.create_connection(("127.0.0.1", port), 30)
            connection.setsockopt(socket.SOL_SOCKET, so_attach_filter, program)
            # Repair mode reveals the next sequence number of the receive queue and the send queue.
            connection.setsockopt(socket.IPPROTO_TCP, tcp_repair, 1)
            numbers = []
            for queue in 1, 2:
                connection.setsockopt(socket.IPPROTO_TCP, tcp_repair_queue, queue)
                numbers.append(connection.getsockopt(socket.IPPROTO_TCP, tcp_queue_seq))
            fields = connection.getsockname()[1], port, (numbers[1] + 1) % 2**32, numbers[0] % 2**32
            header = struct.pack(">HHIIHH", *fields, 0x5010, 500)
            pseudo_header = 2 * socket.inet_aton("127.0.0.1") + struct.pack(">HH", 6, 60_020)
            checksum = -sum(struct.unpack(">14H", pseudo_header + header)) % 0xFFFF
            raw.sendto(header + struct.pack(">HH", checksum, 0) + payload, ("127.0.0.1", 0))
            yield connection
            # The node finds these sockets only in its periodic check.
            time.sleep(0.002)


FLOODS = {
    "queued-input": flood_queue,
    "out-of-order-input": flood_out_of_order,
    "unread-output": flood_with_output,
}


@pytest.mark.requires("openssl")
@pytest.mark.parametrize("flood", FLOODS.values(), ids=list(FLOODS))
def test_strangers_cannot_fill_socket_buffers(flood, cleanup):
    """Checks that a flood takes little of the leader's memory, and lets a member and a user in."""
    machines = create_machines(3, cleanup, is_secure=True)
    nodes = machines[0].nodes
    nodes.client_flags = []
    for machine in machines:
        machine.start()
    nodes.wait_until_ready()
    index = nodes.leader()
    leader, restarted, stopped = (machines[index - offset] for offset in range(3))
    peak = 0
    for connection in flood(leader.port, ssl.create_default_context(cafile=nodes.tls.ca)):
        cleanup.enter_context(connection)
        peak = max(peak, leader.socket_mib())
    restarted.kill()
    restarted.start()
    stopped.kill()
    nodes.kvctl("put", "key", "value", "--timeout", "60s")
    peak = max(peak, leader.socket_mib())
    print(f"  sockets took {peak} MiB, and the node {leader.peak_mib()} MiB in all", flush=True)
    assert peak < MEMORY_MIB / 4, "strangers filled the node's sockets"
