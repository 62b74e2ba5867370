"""Runs an operator's procedures on the slowest, the most distant, and the lossiest network.

A light load runs throughout. kvctl knows only the follower that is farthest from the leader, and
has its default timeout unless a guide asks for a longer one. The links need /dev/net/tun.
"""

import contextlib
import json
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
import roost

from support.node_processes import wait_until
from support.programs import run
from support.virtual_network import DistantCluster

from .test_links import FLAGS, NETWORKS, Network, put

pytestmark = [
    pytest.mark.nightly,
    pytest.mark.root,
    pytest.mark.unshare("--net"),
    pytest.mark.requires("ip", "tc", "openssl"),
]

VALUES = {
    "large/1": "1" * 1_000_000,
    "large/2": "2" * 1_000_000,
    "medium": "m" * 200_000,
}
# The warnings about a cluster without TLS.
INSECURITIES = {"anonymousClients", "plaintextClients"}
SPARE = 3


class OperatedCluster(DistantCluster):
    """Three nodes that haven't been started, and a spare host."""

    def __init__(self, network):
        super().__init__(
            3,
            network.round_trip,
            network.loss,
            spare_hosts=1,
            flags=FLAGS,
            is_secure=network.is_secure,
            init_flags=[],
            autostart=False,
        )
        self.round_trip, self.needs_init = network.round_trip, False
        # The nodes beyond this count start with `--join`.
        self.peer_count = 3
        self.hosts.append(SPARE)
        self.data(SPARE).parent.mkdir()
        self.network.use_cubic()
        if network.megabits:
            self.limit_bandwidth(network.megabits)
        # A backup shares the slow link of the node that sends it.
        self.transfer_flags = ["--timeout", "1m"] if network.megabits else []

    def command(self, index):
        command = super().command(index)
        if not self.tls:
            peers = "--peers", ",".join(self.endpoints[: self.peer_count])
            joining = "--join", "--listen", self.endpoints[index]
            start = command.index("--peers")
            command[start : start + 2] = peers if index < self.peer_count else joining
        return command

    def farthest_follower(self, excluding=None):
        leader = self.leader()
        followers = self.processes.keys() - {leader, excluding}
        return max(followers, key=lambda index: (self.round_trip(index, leader), index))

    def admin_address(self, index):
        """Returns an address at which the node accepts `kvctl init`."""
        return self.endpoints[index] if self.tls else f"unix:{self.data(index)}/admin.socket"

    def operate(self, address, *arguments, **options):
        """Runs kvctl with one endpoint and without a default for the timeout."""
        environment = self.admin_environment
        del environment["ROOST_TIMEOUT"]
        flags = ["--endpoints", address]
        if tls := self.tls:
            flags += ["--tls-ca", tls.ca, "--tls-certificate", tls.certificate]
            flags += ["--tls-key", tls.key]
        command = self.bin_dir / "kvctl", *flags, *arguments
        return run(*command, env=environment, cwd=self.home, timeout=300, **options)

    def ask(self, *arguments, excluding=None, **options):
        """Runs kvctl through the farthest follower."""
        return self.operate(
            self.endpoints[self.farthest_follower(excluding)], *arguments, **options
        )

    def report(self, command, **options):
        return json.loads(self.ask(command, "-o", "json", **options))

    def restart_empty(self, indexes):
        for index in indexes:
            if index in self.processes:
                self.wipe(index)
        for index in indexes:
            self.start(index)
            wait_until((self.data(index) / "admin.socket").exists, "an empty node")


class Load:
    """Increments a counter twice per second through all members."""

    def __init__(self, nodes):
        tls = nodes.tls._asdict() if nodes.tls else {}
        self.client = roost.Client(nodes.endpoints, timeout=120, **tls)
        # The result of the latest increment, and the number of increments that have succeeded.
        self.value, self.count = 0, 0
        self.stopped = threading.Event()
        self.thread = threading.Thread(target=self.run, daemon=True)
        self.thread.start()

    def run(self):
        while not self.stopped.wait(0.5):
            with contextlib.suppress(roost.Error):
                self.value = self.client.increment("counter", 1)
                self.count += 1

    def wait_for_write(self):
        # The call in progress may have been answered before the caller's procedure ended.
        count = self.count
        wait_until(lambda: self.count > count + 1, "the load")


def create(nodes):
    nodes.restart_empty(range(3))
    nodes.operate(nodes.admin_address(2), "init")


def fill(nodes):
    """Writes the data through the follower, whose statuses then wait behind the values."""
    address = nodes.endpoints[nodes.farthest_follower()]

    def write():
        for key, value in VALUES.items():
            nodes.operate(address, "put", key, "-", "--timeout", "1m", input=value)

    with ThreadPoolExecutor() as pool:
        writes = pool.submit(write)
        while not writes.done():
            for command in "status", "doctor":
                output = nodes.operate(address, command, "-o", "json", status=None)
                assert json.loads(output).get("available"), output[:500]
            time.sleep(0.5)
        writes.result()


def diagnose(nodes):
    for _ in range(5):
        assert nodes.report("status")["leader"] == nodes.leader() + 1
        problems = nodes.report("doctor", status=0 if nodes.tls else 4)["problems"]
        assert {each["code"] for each in problems if each["severity"] != "info"} <= INSECURITIES
    assert "unreachable" not in nodes.ask("member", "list") + nodes.ask("upgrade", "list")


def transfer_leadership(nodes):
    # In three regions, nodes 2 and 3 are the farthest apart.
    for index in 2, 1:
        nodes.ask("member", "lead", index + 1)
        assert nodes.leader() == index


def voters(nodes):
    members = json.loads(nodes.ask("member", "list", "-o", "json"))["members"]
    return {member["id"] - 1 for member in members if member["type"] == "voter"}


def add_member(nodes):
    endpoint, address = nodes.endpoint(SPARE), nodes.endpoints[nodes.farthest_follower()]
    nodes.endpoints.append(endpoint)
    if nodes.tls:
        nodes.kvctl("setup", "--add", endpoint)
    nodes.restart_empty([SPARE])
    nodes.operate(address, "member", "add", "--learner", endpoint)
    nodes.ask("member", "promote", SPARE + 1, excluding=SPARE)
    wait_until(lambda: voters(nodes) == {0, 1, 2, SPARE}, "the promotion")


def remove_member(nodes):
    nodes.ask("member", "demote", 1, excluding=0)
    wait_until(lambda: voters(nodes) == {1, 2, SPARE}, "the demotion")
    nodes.ask("member", "promote", 1, excluding=0)
    nodes.ask("member", "remove", SPARE + 1, "--yes", excluding=SPARE)
    nodes.wipe(SPARE)
    nodes.endpoints.pop()
    wait_until(lambda: voters(nodes) == {0, 1, 2}, "the removal")


def replace_member(nodes):
    follower = nodes.farthest_follower()
    (member,) = {0, 1, 2} - {nodes.leader(), follower}
    nodes.restart_empty([member])
    output = nodes.operate(
        nodes.endpoints[follower], "member", "replace", member + 1, "--yes", "-o", "json"
    )
    assert json.loads(output)["changed"]


def restart_members(nodes):
    nodes.ask("upgrade", "hold")
    for index in range(3):
        nodes.stop(index)
        nodes.start(index)
        nodes.wait_until_ready()
    nodes.ask("upgrade", "finish", "--yes")


def renew_certificates(nodes):
    nodes.rotate_certificates()


def back_up(nodes):
    nodes.ask("backup", "create", "backup.roost", *nodes.transfer_flags)


def restore(nodes):
    nodes.restart_empty(range(3))
    nodes.operate(nodes.admin_address(2), "init", "--restore", "backup.roost")


def recover_quorum(nodes):
    survivor = nodes.farthest_follower()
    others = sorted({0, 1, 2} - {survivor})
    for index in others:
        nodes.wipe(index)
    address = nodes.endpoints[survivor]
    assert "RECOVERY.md" in nodes.operate(address, "doctor", status=4)
    nodes.stop(survivor)
    run(*nodes.command(survivor), "--force-new-cluster", "--yes")
    nodes.start(survivor)
    nodes.wait_until_ready()
    nodes.restart_empty(others)
    nodes.operate(address, "member", "add", *(nodes.endpoints[index] for index in others))


def check_data(nodes):
    """Checks each member's own copy, through the socket that the slow links don't affect."""
    for index in nodes.processes:
        socket = f"unix:{nodes.data(index)}/admin.socket"
        for key, value in VALUES.items():
            is_intact = nodes.kvctl("get", key, "--endpoints", socket, "--timeout", "1m") == value
            assert is_intact, f"node {index + 1} has the wrong value of {key}"


@pytest.mark.parametrize("name", ["1mbit", "three-regions", "160ms-lossy"])
def test_procedures_succeed_through_farthest_follower(name, cleanup):
    nodes = cleanup.enter_context(OperatedCluster(NETWORKS[name]))
    create(nodes)
    load = Load(nodes)
    cleanup.callback(load.stopped.set)
    procedures = [fill, diagnose, transfer_leadership, add_member, remove_member, replace_member]
    procedures += [restart_members, *([renew_certificates] if nodes.tls else [])]
    for procedure in [*procedures, back_up, restore, recover_quorum]:
        start, value = time.monotonic(), load.value
        procedure(nodes)
        print(f"{procedure.__name__} took {time.monotonic() - start:.0f} s")
        load.wait_for_write()
        assert load.value > value or procedure in (restore, recover_quorum), "writes were lost"
        wait_until(lambda: nodes.report("status")["failureTolerance"] == 1, "fault tolerance")
        check_data(nodes)


def test_membership_change_is_checked_while_leaders_status_is_late(cleanup):
    nodes = cleanup.enter_context(OperatedCluster(NETWORKS["1mbit"]))
    create(nodes)
    leader, follower = nodes.leader(), nodes.farthest_follower()
    (other,) = {0, 1, 2} - {leader, follower}
    address = nodes.endpoints[follower]
    pool = cleanup.enter_context(ThreadPoolExecutor())
    pool.submit(nodes.operate, address, "put", "k", "-", "--timeout", "1m", input="x" * 1_000_000)
    late = f"status of node {leader + 1} is late"
    wait_until(lambda: late in nodes.operate(address, "doctor", status=None), "a late status", 8)
    with nodes.freezing(other):
        removal = "member", "remove", leader + 1, "--yes"
        assert "is late" in nodes.operate(address, *removal, "--timeout", "1s", status=4)
        assert "only 1 of 2 voters" in nodes.operate(address, *removal, status=4)


@pytest.mark.parametrize("change", ["slowdown", "stall"])
def test_restore_ends_when_link_deteriorates(change, cleanup):
    nodes = cleanup.enter_context(OperatedCluster(Network(megabits=20)))
    create(nodes)
    for number in range(6):
        put(nodes, 0, f"k{number}", 1_000_000)
    back_up(nodes)
    nodes.restart_empty(range(3))
    before = nodes.received_bytes(0)
    restore = nodes.admin_address(2), "init", "--restore", "backup.roost"
    pool = cleanup.enter_context(ThreadPoolExecutor())
    result = pool.submit(nodes.operate, *restore, status=0 if change == "slowdown" else 7)
    # By then, the parts of the backup have their full size.
    wait_until(lambda: nodes.received_bytes(0) > before + 2_000_000, "the upload")
    if change == "slowdown":
        nodes.network.run(2, "tc qdisc change dev wan2 root tbf rate 1mbit burst 32k latency 50ms")
    else:
        # This drops the packets that exceed the burst, so only heartbeats leave the founder.
        nodes.network.run(0, "tc qdisc change dev wan0 root tbf rate 20mbit burst 1400 limit 1m")
    result.result()


def test_restore_waits_for_endpoint_that_has_no_peers(cleanup):
    nodes = cleanup.enter_context(OperatedCluster(Network(megabits=20)))
    create(nodes)
    put(nodes, 0, "k", 1_000_000)
    back_up(nodes)
    nodes.peer_count = 2
    nodes.restart_empty(range(3))
    nodes.network.run(0, "tc qdisc change dev wan0 root tbf rate 1mbit burst 32k latency 50ms")
    endpoints = f"{nodes.admin_address(1)},{nodes.endpoints[2]}"
    nodes.operate(endpoints, "init", "--restore", "backup.roost")
