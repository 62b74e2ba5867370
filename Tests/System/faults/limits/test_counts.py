"""Fills each table to its documented limit, uses it, and empties it, next to a lock holder.

The holder must keep its lock, and each of its writes must succeed. Every node may use a quarter of
the machine's memory, which lowers some limits.
"""

import concurrent.futures
import itertools
import os
import struct
import time
import urllib.request

import pytest
import roost

from support.native_client import Connection, Session, crc32c, prefix16, put, release
from support.node_processes import RoostCluster, wait_until

pytestmark = pytest.mark.nightly

BATCH_SIZE = 500
FOREVER = 2**64 - 1
EXCLUSIVE, SHARED, PERMITS, CLAIM = range(4)
# The errors after which a request may be sent again.
TRANSIENT_CODES = (100, 101, 103, 104, 110)
MEMORY = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") // 4


class Load(Session):
    """A session that sends its requests in batches."""

    def __init__(self, address):
        super().__init__(address, ttl_seconds=3600)
        self.address = address
        self.input = self.connection.socket.makefile("rb")

    def read_frame(self):
        length, kind, correlation = struct.unpack("<4xIB3xQ", self.input.read(20))
        return kind, correlation, self.input.read(length)

    def exchange(self, kind, bodies):
        replies = {}
        while pending := [item for item in enumerate(bodies, 1) if item[0] not in replies]:
            frames = [struct.pack("<IB3xQ", len(body), kind, id) + body for id, body in pending]
            data = b"".join(struct.pack("<I", crc32c(frame)) + frame for frame in frames)
            self.connection.socket.sendall(data)
            for _ in frames:
                while (frame := self.read_frame())[0] != Connection.REPLY:
                    pass
                if struct.unpack_from("<H", frame[2])[0] not in TRANSIENT_CODES:
                    replies[frame[1]] = frame[2]
        return [replies[id] for id in sorted(replies)]

    def execute(self, commands):
        first = self.sequence + 1
        self.sequence += len(commands)
        requests = [
            struct.pack("<QQQ", self.id, sequence, first) + command
            for sequence, command in enumerate(commands, first)
        ]
        return self.exchange(Connection.REQUEST, requests)

    def fill(self, make, limit=None, send=None):
        """Sends `make(0)`, `make(1)`, and so on until one is rejected, and returns the replies."""
        numbers, accepted = itertools.islice(itertools.count(), limit), []
        while batch := [make(number) for number in itertools.islice(numbers, BATCH_SIZE)]:
            replies = (send or self.execute)(batch)
            accepted += [reply[3:] for reply in replies if reply[:2] == b"\0\0"]
            if replies[-1][:2] != b"\0\0":
                assert limit is None and len(accepted) > 4000, (len(accepted), replies[-1])
                break
        return accepted

    def await_text(self, path, text):
        def is_present():
            time.sleep(0.2)
            with urllib.request.urlopen(f"http://{self.address}{path}") as response:
                return text in response.read().decode()

        wait_until(is_present, f"{text!r} in {path}", timeout=1200)

    def end(self):
        """Closes the session, and waits until only the bystander's is left."""
        self.execute([b"\x12"])
        self.await_text("/metrics", "roost_sessions 1\n")


def acquire(name, owner, mode=EXCLUSIVE, total=0, wait=FOREVER):
    fields = struct.pack("<BxQQ8xHBII", 48, owner, wait, 1, mode, min(total, 1), total)
    return fields + prefix16(name)


def token(grant):
    return struct.unpack_from("<Q", grant, 1)[0]


def leases(load):
    """Renews all leases at the end, so that they expire together."""
    ids = load.fill(lambda _: struct.pack("<BQ", 32, 600_000))
    groups = [ids[start : start + 1000] for start in range(0, len(ids), 1000)]
    for group in groups:
        renewal = struct.pack("<BI", 33, len(group)) + b"".join(id[:8] for id in group)
        load.fill(lambda _: renewal, 1)
    load.await_text("/v1/leases?limit=1", '"leases":[]')
    return len(ids)


def locks(load):
    count = len(load.fill(lambda number: acquire(b"%d" % number, number)))
    load.end()
    return count


def waiters(load):
    replies = load.fill(lambda number: acquire(b"one", number))
    # Each release grants the next token.
    for number in range(1000):
        load.fill(lambda _: release(b"", token(replies[0]) + number), 1)
    load.end()
    return len(replies)


def permits(load):
    """Half of the requests hold a permit, and the others wait."""
    total = min(MEMORY // 20_000, 500_000)
    replies = load.fill(lambda number: acquire(b"semaphore", number, PERMITS, total))
    load.fill(lambda number: release(b"", token(replies[number])), 10_000)
    load.end()
    return len(replies)


def watches(load):
    def watch(number):
        return struct.pack("<Qx", number) + prefix16(b"w") + prefix16(b"w%d" % number) + bytes(8)

    count = len(load.fill(watch, send=lambda batch: load.exchange(Connection.WATCH, batch)))
    roost.Client(load.address).put("w", "for every watch")
    for _ in range(count):
        assert load.read_frame()[0] == Connection.EVENT
    load.input.close()
    load.connection.socket.close()
    load.await_text("/metrics", "roost_watches 0\n")
    return count


def jobs(load):
    def claim(_):
        return acquire(b"jobs/", 0, CLAIM, wait=0)

    load.fill(lambda number: put(b"jobs/%05d" % number, b""), 10_000)
    grants = load.fill(claim)
    assert len(grants) == 4096, len(grants)
    for _ in range(10):
        load.fill(lambda number: release(b"", token(grants[number])), len(grants))
        grants = load.fill(claim, len(grants))
    load.end()
    return len(grants)


@pytest.mark.parametrize("case", [jobs, watches, locks, waiters, permits, leases])
def test_lock_holder_keeps_writing_while_table_is_at_limit(case):
    with (
        concurrent.futures.ThreadPoolExecutor(1) as pool,
        RoostCluster(3, ["--no-busy-poll"], autostart=False) as nodes,
    ):
        for index in range(3):
            nodes.start(index, wrapper=["prlimit", f"--rss={MEMORY}"])
        nodes.wait_until_ready()
        leader, first_term = nodes.leader_and_term()
        client = roost.Client(nodes.endpoints, timeout=5)
        start, longest = time.monotonic(), 0
        with client.lock("bystander", ttl=5) as lock:
            count = pool.submit(case, Load(nodes.endpoints[leader]))
            while not count.done():
                sent_at = time.monotonic()
                client.put("bystander", "value", lock=lock)
                longest = max(longest, time.monotonic() - sent_at)
                time.sleep(0.05)
        print(
            f"{case.__name__}: {count.result():,} in {time.monotonic() - start:.0f} s; the longest "
            f"write took {longest:.2f} s; {nodes.leader_and_term()[1] - first_term} elections",
            flush=True,
        )
