"""Tests a cluster with etcdctl, including leader failover."""

import contextlib
import json
import socket
import time

import pytest

from support.node_processes import freeze, wait_until

from ..helpers import (
    ETCDCTL,
    assert_matches,
    in_background,
    kill_as_leader,
    output_of,
)

pytestmark = pytest.mark.requires("etcdctl")


class Etcdctl:
    """Runs etcdctl with only one endpoint, and checks that it succeeds."""

    def __init__(self, access):
        self.command = [*ETCDCTL, f"--endpoints={access.url}"]
        if access.ca:
            self.command.append(f"--cacert={access.ca}")
        if access.token:
            self.command.append(f"--user={access.user}:{access.token}")

    def __call__(self, *arguments, **options):
        return output_of(*self.command, *arguments, **options)


def test_etcdctl_uses_keys_transactions_leases_and_locks(nodes):
    assert Etcdctl(nodes.access(0))("put", "greeting", "hello") == "OK"
    ctl = Etcdctl(nodes.access(1))
    assert ctl("get", "greeting") == "greeting\nhello"
    assert json.loads(ctl("get", "greeting", "-w", "json"))["kvs"][0]["mod_revision"] == 2
    assert ctl("put", "greeting", "again", "--prev-kv") == "OK\ngreeting\nhello"

    put_if_absent = 'version("done") = "0"\n\nput done 1\n\nget done\n\n'
    assert ctl("txn", input=put_if_absent) == "SUCCESS\n\nOK"
    assert ctl("txn", input=put_if_absent) == "FAILURE\n\ndone\n1"

    lease = ctl("lease", "grant", 3600).split()[1]
    assert ctl("put", "mortal", "x", f"--lease={lease}") == "OK"
    assert_matches(ctl("lease", "timetolive", lease, "--keys"), "*remaining(*mortal*")
    assert_matches(ctl("lease", "revoke", lease), "*revoked")
    assert ctl("get", "mortal") == ""

    assert ctl("lock", "deploy", "echo", "inside") == "inside"


def test_etcdctl_inspects_cluster_and_saves_snapshot_after_large_deletion(nodes, tmp_path):
    ctl = Etcdctl(nodes.access(1))
    assert "is healthy" in ctl("endpoint", "health")
    assert ctl("member", "list").count("started") == len(nodes.endpoints)

    assert ctl("put", "greeting", "hello") == "OK"
    for batch in range(12):
        puts = "".join(f"put many/{batch}-{number} x\n" for number in range(100))
        assert "SUCCESS" in ctl("txn", input=f"\n{puts}\n\n")
    assert ctl("del", "many/", "--prefix") == "1200"

    ctl, snapshot = Etcdctl(nodes.privileged_access("backup")), tmp_path / "snapshot.db"
    assert "saved" in ctl("snapshot", "save", snapshot)
    assert_matches(ctl("snapshot", "status", snapshot, "-w", "table"), "*|*|*")


@pytest.mark.setups("plain", "production")
def test_etcdctl_writes_and_watches_on_follower_during_failover(nodes, tmp_path):
    """Every write must succeed, and the watch must deliver each one exactly once, in order."""
    leader, events = nodes.leader(), tmp_path / "events"
    # Connect to a single node, whose clients must not be affected when other nodes fail.
    ctl = Etcdctl(nodes.direct_access((leader + 1) % 3))

    def wait_for_events(count):
        wait_until(lambda: events.read_text().count("PUT") >= count, f"{count} events")

    # With a start revision, the watch misses nothing if it connects after the first write.
    revision = json.loads(ctl("get", "counter", "-w", "json"))["header"]["revision"]
    values = [str(number) for number in range(1, 61)]
    with in_background([*ctl.command, "watch", "counter", "--rev", revision + 1], events):
        for value in values:
            if value == "20":
                wait_for_events(19)
                kill_as_leader(nodes, leader)
            assert ctl("put", "counter", value) == "OK"
        # etcdctl prints each event as three lines.
        wait_for_events(60)
        wait_until(lambda: events.read_text().splitlines()[-1] not in ("PUT", "counter"), "a value")
    lines = events.read_text().splitlines()
    assert [line for previous, line in zip(lines, lines[1:]) if previous == "counter"] == values


@contextlib.contextmanager
def stopping_slowly(nodes, index, events):
    """Stops a node until it refuses connections. A frozen etcdctl then keeps it running for 5 s."""
    access = nodes.direct_access(index)
    ctl = Etcdctl(access)
    ctl("put", "greeting", "hello")

    def refuses_connections():
        try:
            socket.create_connection(access.address).close()
        except ConnectionRefusedError:
            return True
        return False

    with in_background([*ctl.command, "watch", "greeting", "--rev", 1], events) as watcher:
        wait_until(lambda: "hello" in events.read_text(), "the watch")
        freeze(watcher)
        nodes.processes[index].terminate()
        wait_until(refuses_connections, "the node to close its listener")
        yield access
        assert nodes.processes[index].poll() is None, "the node didn't wait for etcdctl"
        assert nodes.processes[index].wait(120) == 0
    nodes.start(index)


@pytest.mark.timed
@pytest.mark.setups("plain", "production")
@pytest.mark.parametrize("role", ["leader", "follower"])
def test_stopping_node_refuses_connections(nodes, tmp_path, role):
    """A load balancer tries another node only if connections stay refused."""
    index = nodes.leader() if role == "leader" else nodes.follower()
    with stopping_slowly(nodes, index, tmp_path / "events") as access:
        time.sleep(1)
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection(access.address).close()


@pytest.mark.timed
@pytest.mark.setups("plain", "production")
def test_stopping_leader_serves_new_redis_clients(nodes, tmp_path):
    """By the time that it refuses them, Sentinel must name its successor."""
    leader = nodes.leader()
    with stopping_slowly(nodes, leader, tmp_path / "events"):
        others = [nodes.direct_access(index) for index in range(3) if index != leader]
        _, port = others[0].redis().call("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "roost")
        (master,) = [access for access in others if access.address[1] == int(port.value)]
        assert master.redis().call("SET", "deploy", "me") == b"OK"
