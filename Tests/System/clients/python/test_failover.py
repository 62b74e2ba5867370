"""Tests the client and HTTP retries against real nodes that fail."""

import contextlib
import itertools
import socket
import threading
import uuid

import pytest
import roost
from roost._transport import Request

from support.node_processes import wait_until

from .helpers import (
    KVD_FLAGS,
    LossyClient,
    await_current,
    background,
    connect,
    direct,
    raises_code,
    restart_without_data,
)

pytestmark = pytest.mark.kvd_flags(*KVD_FLAGS)
needs_three_nodes = pytest.mark.setups("plain", "production")
INCREMENT = b'{"then":[{"op":"increment","key":"app/once","amount":1}]}'


@contextlib.contextmanager
def killing(nodes, victim):
    nodes.kill(victim)
    yield
    nodes.start(victim)


def freezing(nodes, victim):
    """Stops a node, which keeps its connections open, like a machine that lost power."""
    return nodes.freezing(victim)


@contextlib.contextmanager
def partitioning(nodes, victim):
    """Isolates a node, and waits until it can't serve a read."""

    def is_cut_off():
        try:
            return nodes.request(victim, "kv/range", timeout=1, key="AA==")[0] != 200
        except socket.timeout:
            return True

    with nodes.partitioning(victim):
        wait_until(is_cut_off, "the partition")
        yield


@needs_three_nodes
def test_idempotency_keys_survive_failover(nodes, limited_access):
    """Repeats and reuses idempotency keys on the other nodes after the leader is killed."""

    def send(index, key, method, path, body=None):
        with connect(direct(limited_access, nodes, index)) as client:
            return client._transport.request(Request(method, path, body).with_key(key)).body

    first = nodes.leader()
    fence = send(first, str(uuid.uuid4()), "POST", "/v1/locks/app/retry?ttl=5m")["fence"]
    writes = [
        (str(uuid.uuid4()), "POST", "/v1/txn", INCREMENT),
        (str(uuid.uuid4()), "DELETE", f"/v1/locks/app/retry?fence={fence}"),
    ]
    responses = [send(first, *write) for write in writes]
    nodes.kill(first)
    for other in ((first + 1) % 3, (first + 2) % 3):
        assert [send(other, *write) for write in writes] == responses
        for key, *_ in writes:
            with raises_code("idempotencyKeyReused"):
                send(other, key, "PUT", "/v1/keys/app/b")
        old_key = "01700000-0000-7000-8000-000000000000"
        with raises_code("idempotencyKeyExpired"):
            send(other, old_key, *writes[0][1:])


class Workload(contextlib.AbstractContextManager):
    """Threads that increment one counter atomically, and another with a read and a write."""

    def __init__(self, client):
        self.client = client
        self.stop = threading.Event()
        self.sums, self.tokens, self.holders, self.watched = [], [], [], []
        self.watcher = background(self.watch, client.list("app/count").revision + 1)
        self.tasks = [background(task) for task in [self.count, self.count_under_lock] * 3]

    def __exit__(self, error_type, *_):
        self.stop.set()
        if not error_type:
            for task in self.tasks:
                task.result(120)
            self.client.put("app/count/end", "")
            self.watcher.result(120)

    def watch(self, start_revision):
        for change in self.client.watch("app/count", start_revision=start_revision):
            if change.key == b"app/count/end":
                return
            self.watched.append(int(change.value))

    def count(self):
        while not self.stop.wait(0.01):
            self.sums.append(self.client.increment("app/count"))

    def count_under_lock(self):
        while not self.stop.is_set():
            with self.client.lock("app/mutex", ttl=20) as lock:
                self.holders.append(lock)
                assert self.holders == [lock], "two threads hold the lock"
                entry = self.client.get("app/locked")
                self.client.put("app/locked", str(int(entry.value) + 1 if entry else 1), lock=lock)
                self.tokens.append(lock.fence)
                self.holders.remove(lock)

    def await_progress(self):
        sums, tokens = len(self.sums) + 5, len(self.tokens) + 5

        def has_progressed():
            for task in self.tasks:
                if task.done():
                    task.result()
            return len(self.sums) >= sums and len(self.tokens) >= tokens

        wait_until(has_progressed, "the workload to make progress")


def check_workload(nodes, access, fault_count):
    # Each fault, and its victim's distance from the leader.
    faults = itertools.cycle([(killing, 0), (freezing, 0), (partitioning, 0), (killing, 1)])
    with connect(access, LossyClient) as client, client.mirror("app/") as mirror:
        with client.lock("app/long", ttl=20) as lock:
            with Workload(client) as workload:
                for fault, distance in itertools.islice(faults, fault_count):
                    workload.await_progress()
                    with fault(nodes, (nodes.leader() + distance) % 3):
                        workload.await_progress()
                    with raises_code("lockBusy"):
                        client.lock("app/long", wait=0).acquire()
            client.put("app/long", "still held", lock=lock)
        sums, tokens = workload.sums, workload.tokens
        assert sorted(sums) == list(range(1, len(sums) + 1)), "an increment was lost or repeated"
        assert workload.watched == sorted(sums), "the watch missed or repeated a change"
        assert int(client.get("app/count").value) == len(sums)
        assert tokens == sorted(set(tokens)), "fencing tokens must increase"
        assert int(client.get("app/locked").value) == len(tokens)
        await_current(mirror, client, "app/")
    assert client.lost_count > 0, "no response was dropped"


fault_counts = pytest.mark.parametrize(
    "fault_count", [3, pytest.param(40, marks=pytest.mark.nightly)]
)


@needs_three_nodes
@fault_counts
def test_counters_stay_exact_through_faults(nodes, limited_access, fault_count):
    check_workload(nodes, direct(limited_access, nodes, 0, 1, 2), fault_count)


@pytest.mark.setups("production")
@fault_counts
def test_counters_stay_exact_through_faults_behind_balancer(nodes, limited_access, fault_count):
    check_workload(nodes, limited_access, fault_count)


def test_lock_is_renewed_until_every_node_is_silent(client, nodes, limited_access, cleanup):
    impatient = cleanup.enter_context(connect(limited_access, timeout=3))
    was_held = False
    with raises_code("lockLost"), client.lock("app/deadline", ttl=12) as lock:
        first_deadline = lock._deadline
        wait_until(lambda: lock._deadline > first_deadline or not lock.held, "a renewal")
        # With TLS, a client can send its write to a silent node only on an existing connection.
        wait_until(
            lambda: impatient.get("app/count") is None and any(impatient._transport._idle),
            "an idle connection",
            ignoring=[roost.Unavailable],
        )
        was_held = lock.held
        for index in nodes.processes:
            cleanup.enter_context(nodes.freezing(index))
        assert lock.lost.wait(120)
    assert was_held, "the lock was lost before the nodes were frozen"
    with raises_code("unreachable") as raised:
        impatient.increment("app/count")
    assert raised.value.may_have_happened


@needs_three_nodes
@pytest.mark.parametrize("fault", [partitioning, freezing])
def test_mirror_watch_and_holder_on_stranded_node(nodes, limited_access, fault):
    """Their node fails with their connections open."""
    victim = nodes.follower()
    with connect(direct(limited_access, nodes, 0, 1, 2)) as client:
        client._transport.preferred = victim
        with client.mirror("app/far") as mirror:
            changes = client.watch("app/far")
            assert client.put("app/far", "before") == next(changes).revision
            await_current(mirror, client, "app/far")
            change = background(next, changes)
            stranded = connect(direct(limited_access, nodes, victim)).lock("app/far", ttl=6)
            stranded.acquire()
            with fault(nodes, victim):
                with client.lock("app/far", ttl=600) as successor:
                    assert not stranded.held, "two clients hold the lock"
                    with raises_code("fenced"):
                        client.put("app/far", "late", lock=stranded)
                    revision = client.put("app/far", "after", lock=successor)
                assert revision == change.result(120).revision
                await_current(mirror, client, "app/far")


@needs_three_nodes
def test_mirror_recovers_from_compaction(nodes, limited_access):
    """The mirror's only node is down while the history that it needs is compacted."""
    with connect(direct(limited_access, nodes, 1, 2)) as client:
        first = client.put("app/history/deleted", "")
        with connect(direct(limited_access, nodes, 0)).mirror("app/history/") as mirror:
            updates = mirror.updates()
            assert list(next(updates).entries) == [b"app/history/deleted"]
            nodes.kill(0)
            wait_until(lambda: mirror.error, "the mirror to report its failure")
            client.delete("app/history/deleted")
            last = client.put("app/history/added", "")
            # A repeated compaction fails with status 400.
            wait_until(
                lambda: nodes.request(1, "kv/compaction", revision=last)[0] in (200, 400),
                "a compaction",
            )
            # The read ensures that the watch's node has applied the compaction.
            with connect(direct(limited_access, nodes, 1)) as late:
                late.list("app/history/")
                with raises_code("compacted"):
                    next(late.watch("app/", start_revision=first))
            nodes.start(0)
            assert list(background(next, updates).result(120).entries) == [b"app/history/added"]
            wait_until(lambda: not mirror.error, "the mirror to report its recovery")
        assert not list(updates)


def test_clients_notice_restores(nodes, limited_access):
    """Restores one backup twice, under a mirror, a watch, a holder, and an unanswered write."""
    with connect(limited_access) as client, client.mirror("app/") as mirror:
        increment = Request("POST", "/v1/txn", INCREMENT).with_key(roost._transport._uuid7(0))
        client._transport.request(increment)
        nodes.kvctl("backup", "create", "backup.roost")
        (holder := client.lock("app/restored", ttl=3600)).acquire()
        for _ in range(2):
            client.put("app/undone", "1", lock=holder)
            await_current(mirror, client, "app/")
            change = background(next, client.watch("app/"))
            restart_without_data(nodes)
            nodes.kvctl("init", "--restore", "backup.roost")
            nodes.wait_until_ready()
            with pytest.raises(roost.Compacted):
                change.result(120)
            # On a slow machine, the retry is rejected as too old.
            with contextlib.suppress(roost.Error):
                client._transport.request(increment)
            assert client.get("app/once").value == b"1", "the increment was applied twice"
            await_current(mirror, client, "app/")
            assert "app/undone" not in mirror
            previous, holder = holder, client.lock("app/restored", ttl=3600)
            holder.acquire()
            assert holder.fence > previous.fence
            with raises_code("fenced"):
                client.put("app/undone", "1", lock=previous)
        holder.release()
