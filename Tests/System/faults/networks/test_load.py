"""Checks that a cluster recovers from one event while a load continues on its slow links.

Writes start at a fixed rate, whether or not earlier ones have ended, and take 40% of the leader's
uplink. The links need /dev/net/tun.
"""

import contextlib
import itertools
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
import roost

from support.node_processes import wait_until
from support.virtual_network import DistantCluster

pytestmark = [
    pytest.mark.nightly,
    pytest.mark.root,
    pytest.mark.unshare("--net"),
    pytest.mark.requires("ip", "tc"),
]

MEGABITS = 8
WRITES_PER_SECOND = 10
VALUE_BYTES = 20_000


class Load:
    """Writes and reads with the Python client, which retries each write with its key."""

    def __init__(self, endpoints):
        self.client = roost.Client(endpoints, timeout=30)
        self.pool = ThreadPoolExecutor(1000)
        self.writes = []
        self.stopped = threading.Event()

    def __enter__(self):
        # Otherwise, hundreds of threads keep waking up to ask for the interpreter.
        sys.setswitchinterval(1)
        self.generator = self.pool.submit(self.generate)
        return self

    def __exit__(self, *_):
        self.stopped.set()
        self.generator.result()
        self.pool.shutdown()
        self.client.close()

    def generate(self):
        for due in itertools.count(time.monotonic(), 1 / WRITES_PER_SECOND):
            if self.stopped.wait(max(due - time.monotonic(), 0)):
                return
            self.start_write()
            self.pool.submit(self.client.get, "absent")

    def start_write(self):
        self.writes.append(self.pool.submit(self.client.put, "key", "x" * VALUE_BYTES))

    def is_quick(self):
        """Returns whether the writes of the next five seconds all succeed within two more."""
        first = len(self.writes)
        time.sleep(5)
        writes = self.writes[first:]
        time.sleep(2)
        is_load_running = len(writes) > 4 * WRITES_PER_SECOND
        return is_load_running and all(write.done() and not write.exception() for write in writes)


@contextlib.contextmanager
def slow_cluster():
    with DistantCluster(3, lambda *_: 0.002, flags=["--no-busy-poll"]) as nodes:
        nodes.limit_bandwidth(MEGABITS)
        yield nodes


def revision(nodes, index):
    return int(nodes.call(index, "kv/range", key="AA==", serializable=True)["header"]["revision"])


def is_current(nodes, follower, leader):
    target = revision(nodes, leader)
    time.sleep(0.5)
    return revision(nodes, follower) >= target


def test_paused_follower_catches_up_under_load():
    with slow_cluster() as nodes:
        leader = nodes.leader()
        follower, control = (leader + 1) % 3, (leader + 2) % 3
        with Load([nodes.endpoints[leader]]) as load:
            assert load.is_quick(), "the cluster is slow before the fault"
            before = [nodes.received_bytes(index) for index in (follower, control)]
            for _ in range(5):
                with nodes.freezing(follower):
                    time.sleep(5)
                wait_until(lambda: is_current(nodes, follower, leader), "the follower", timeout=60)
                assert load.is_quick(), "the follower is current, but writes are slow"
            received = nodes.received_bytes(follower) - before[0]
            needed = nodes.received_bytes(control) - before[1]
        assert nodes.leader() == leader, "the other follower is no control after an election"
        assert received < 2 * needed, f"the follower received {received} bytes for {needed}"
    print(f"the follower received {received / needed:.2f} times the other follower's bytes")


def test_retries_do_not_sustain_backlog_of_burst():
    with slow_cluster() as nodes, Load(nodes.endpoints) as load:
        assert load.is_quick(), "the cluster is slow before the burst"
        start = time.monotonic()
        # These take the whole uplink for 20 s, and its spare capacity for 33 s.
        for _ in range(500):
            load.start_write()
        wait_until(load.is_quick, "quick writes", timeout=150)
        print(f"writes were quick again after {time.monotonic() - start:.0f} s")
