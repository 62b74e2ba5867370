"""Runs clusters with default settings on slow, distant, and lossy networks.

On each network, batches of large writes must commit through every member without an election, and a
frozen leader must then be replaced. The links need /dev/net/tun.
"""

import itertools
import shutil
import statistics
import time
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple

import pytest

from support.node_processes import freeze, wait_until
from support.virtual_network import DistantCluster

pytestmark = [
    pytest.mark.nightly,
    pytest.mark.root,
    pytest.mark.unshare("--net"),
    pytest.mark.requires("ip", "tc", "openssl"),
]


class Network(NamedTuple):
    megabits: int = 0
    # The round trip in milliseconds, or one for each pair of three members.
    round_trips: tuple = (0,)
    loss: float = 0
    size: int = 3
    write_count: int = 1
    write_bytes: int = 1_000_000
    is_secure: bool = False

    def round_trip(self, index, other):
        return self.round_trips[(index + other - 1) % len(self.round_trips)] / 1000


NETWORKS = {
    "1mbit": Network(megabits=1),
    "1mbit-tls": Network(megabits=1, round_trips=(20,), is_secure=True),
    "20mbit": Network(megabits=20),
    "100mbit": Network(megabits=100, write_count=8),
    "100mbit-five": Network(megabits=100, size=5, write_count=12, write_bytes=400_000),
    "1gbit-five": Network(megabits=1000, size=5, write_count=16),
    "8ms-lossy": Network(round_trips=(8,), loss=0.005),
    "40ms": Network(round_trips=(40,)),
    "80ms-lossy": Network(round_trips=(80,), loss=0.005),
    "160ms-lossy": Network(round_trips=(160,), loss=0.01),
    "three-regions": Network(round_trips=(70, 150, 220), loss=0.001, is_secure=True),
}
FLAGS = ["--no-busy-poll", "--segment-size", "16MiB"]
LOAD_SECONDS = 60


def timed(function, *arguments, **options):
    start = time.monotonic()
    function(*arguments, **options)
    return time.monotonic() - start


def put(nodes, index, key, byte_count):
    options = ["--endpoints", nodes.endpoints[index], "--timeout", "60s"]
    if tls := nodes.tls:
        options += ["--tls-ca", tls.ca, "--tls-certificate", tls.certificate, "--tls-key", tls.key]
    nodes.kvctl(*options, "put", key, "-", stdin="x" * byte_count)


@pytest.mark.parametrize("network", NETWORKS.values(), ids=list(NETWORKS))
def test_commits_large_writes_without_election_and_fails_over(network):
    # The relay needs large packets to keep up with a gigabit.
    mtu = 16_000 if network.megabits >= 1000 else 1500
    with (
        DistantCluster(
            network.size,
            network.round_trip,
            network.loss,
            mtu,
            flags=FLAGS,
            is_secure=network.is_secure,
        ) as nodes,
        ThreadPoolExecutor(16) as pool,
    ):
        if network.megabits:
            nodes.limit_bandwidth(network.megabits)
        leader, term = nodes.leader_and_term()
        latency = statistics.median(
            timed(nodes.call, leader, "kv/put", key="aw==") for _ in range(9)
        )
        end, slowest = time.monotonic() + LOAD_SECONDS, 0
        for index in itertools.cycle(range(network.size)):
            writes = [
                pool.submit(timed, put, nodes, index, f"k{number}", network.write_bytes)
                for number in range(network.write_count)
            ]
            duration = max(write.result() for write in writes)
            slowest = max(slowest, duration)
            assert nodes.leader_and_term() == (leader, term), "the cluster held an election"
            if time.monotonic() > end:
                break
            time.sleep(max(5 - duration, 0))

        # A failover takes longer if it has to wait for a member to catch up.
        nodes.wait_until_ready()
        freeze(nodes.processes[leader])
        failover = timed(put, nodes, (leader + 1) % network.size, "after", 1)
        assert failover < 10, f"replacing a frozen leader took {failover:.1f} s"
    print(
        f"small put {latency * 1000:.0f} ms, slowest large batch {slowest:.1f} s, "
        f"failover {failover:.2f} s"
    )


def test_sends_snapshot_once_over_slow_link():
    """Replaces a member over 10 Mbit/s, and checks that its snapshot is sent only once."""
    with DistantCluster(
        3, lambda *_: 0.002, flags=[*FLAGS, "--snapshot-threshold", "4MiB"]
    ) as nodes:
        leader = nodes.leader()
        member = (leader + 1) % 3
        # Overwrite the keys until the leader's log no longer starts at the beginning.
        nodes.kvctl("setting", "set", "history-size", "1MiB")
        for number in range(70):
            put(nodes, leader, f"k{number % 8}", 1_000_000)
        nodes.kill(member)
        shutil.rmtree(nodes.data(member))
        nodes.log(member).write_text("")
        nodes.start(member)
        wait_until(lambda: "member replace" in nodes.log(member).read_text(), "the empty member")
        nodes.limit_bandwidth(10)
        before = nodes.received_bytes(member)
        with ThreadPoolExecutor() as pool:
            replacement = pool.submit(
                nodes.kvctl, "member", "replace", str(member + 1), "--yes", "--timeout", "120s"
            )
            wait_until(lambda: "received a snapshot" in nodes.log(member).read_text(), "a snapshot")
            received = nodes.received_bytes(member) - before
            size = max(path.stat().st_size for path in nodes.data(member).glob("*snap*"))
            replacement.result()
        assert size < received < 1.2 * size, f"a snapshot of {size} bytes took {received}"
    print(f"the snapshot took {received / size:.2f} times its size of {size / 1e6:.1f} MB")
