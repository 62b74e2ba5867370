"""Tests the client and HTTP retries against real nodes that fail."""

import concurrent.futures
import contextlib
import http.client
import random
import shutil
import signal
import socket
import ssl
import subprocess
import threading
import uuid
from datetime import timedelta
from unittest import mock

import roost
from roost import If, Op
from roost._transport import Request

from support import Nodes, background, expect_error, wait_until


class LossyClient(roost.Client):
    """A client that loses some responses, so that applied writes are retried on another node."""

    lost_count = 0

    def __init__(self, *arguments, **options):
        super().__init__(*arguments, **options)
        self._attempt, self._transport.attempt = self._transport.attempt, self._lossy_attempt

    def _lossy_attempt(self, *arguments):
        response = self._attempt(*arguments)
        if random.random() < 0.1:
            LossyClient.lost_count += 1
            raise roost.Unavailable("unreachable", "the test dropped the response", True)
        return response


def check_keys(client):
    key, value = b"app/\xff?&# %+//../", bytes(range(256))
    revision = client.put(key, value, if_revision=0)
    assert client.get(key) == roost.Entry(value, revision, 1)
    error = expect_error("conditionFailed", lambda: client.put(key, "other", if_revision=0))
    assert not error.may_have_happened
    conditions = [If.present(key), If.value(key, value), If.revision(key, revision)]
    result = client.transaction(conditions=conditions, then=[Op.get(key), Op.list(key)])
    assert result and result.results[0].entry == result.results[1].entries[key] == client.get(key)
    assert list(client.list(key).entries) == [key]
    assert not client.transaction(conditions=[If.absent(key)], then=[Op.delete(key)])
    assert client.delete(key, if_revision=revision) and client.get(key) is None


def check_list_and_watch(client):
    keys = [b"app/list/%04d\xff" % index for index in range(1001)]
    client.transaction(then=[Op.put(key, key) for key in keys])
    listing = client.list("app/list/")
    assert [(key, entry.value) for key, entry in listing.entries.items()] == list(zip(keys, keys))
    new_changes = client.watch("app/list/")
    client.delete(keys[0])
    changes = client.watch("app/list/", start_revision=listing.revision + 1)
    assert next(changes) == next(new_changes) == roost.Change(keys[0], None, mock.ANY, 0)
    assert client.transaction(then=[Op.delete_prefix("app/list/")]).results[0].deleted_count == 1000


def check_idioms(client):
    minutes = timedelta(minutes=10)
    holder, rival = (client.lock("app/idiom", ttl=minutes, wait=timedelta()) for _ in range(2))
    assert holder.acquire() is True
    assert rival.acquire(blocking=False) is False
    assert rival.acquire(timeout=timedelta(seconds=0.1)) is False
    expect_error(roost.LockBusy, rival.acquire)
    assert not client.list("app/idiom")
    fence = (holder.name, str(holder.fence))
    client.put("app/idiom", "1", ttl=minutes, lock=fence)
    step = client.transaction(then=[Op.list("app/idiom")], lock=fence).results[0]
    for keys in (listing := client.list("app/idiom"), listing.entries, step.entries):
        assert list(keys) == [b"app/idiom"] and keys.get("app/idiom").value == b"1"
    holder.release()
    expect_error(RuntimeError, holder.acquire)
    expect_error("fenced", lambda: client.delete("app/idiom", lock=fence))
    expect_error("fenced", lambda: client.increment("app/idiom", lock=fence))
    assert rival.acquire(blocking=False)
    rival.release()


def check_long_cursor(client):
    keys = [b"app/cursor/%04d" % index for index in range(501)]
    keys[499] += b"\xff" * 8000
    client.transaction(then=[Op.put(key, "") for key in keys])
    assert list(client.list("app/cursor/")) == keys
    client.transaction(then=[Op.delete_prefix("app/cursor/")])


def check_leases(client, nodes):
    client.put("app/lease/ttl", "", ttl=0.1)
    client.transaction(then=[Op.put("app/lease/step", "", ttl=0.1)])
    with client.lease(600) as lease:
        client.put("app/lease/a", "1", lease=lease)
        client.put("app/lease/a", "2", keep_ttl=True)
        client.transaction(then=[Op.put("app/lease/b", "1", lease=lease)])
        assert client.increment("app/lease/b") == 2
    wait_until(lambda: not client.list("app/lease/").entries, "the keys to expire")
    expect_error(roost.LeaseLost, lambda: client.put("app/lease/a", "1", lease=lease))
    with client.register("app/instance", "up", ttl=12) as registration:
        nodes.kvctl("lease", "revoke", registration._lease)
        wait_until(lambda: client.get("app/instance"), "a new registration")
    wait_until(lambda: not client.get("app/instance"), "the registration to end")


def check_token_rotation(nodes, options):
    path = nodes.home / "rotated"
    path.write_text(nodes.kvctl("token", "create", "app", "--label", "old"))
    with roost.Client(nodes.endpoints, **{**options, "token_file": path}) as client:
        changes = client.watch("app/rotated")
        path.write_text("")
        assert client.put("app/rotated", "1") == next(changes).revision
        path.write_text(nodes.kvctl("token", "create", "app", "--label", "new"))
        nodes.kvctl("token", "revoke", "app", "old", "--yes")
        assert client.put("app/rotated", "2") == next(changes).revision


def check_admin_socket(nodes):
    with roost.Client(f"unix:{nodes.data(0)}/admin.socket") as client:
        assert client.put("other", "1") == client.get("other").revision


def check_denials(client, nodes, options):
    """Checks that an error keeps the cluster's reason for rejecting a client."""
    for action in (lambda: client.put("other", "1"), lambda: next(client.watch("other"))):
        assert "user 'app' lacks" in str(expect_error("permissionDenied", action))
    with roost.Client(nodes.endpoints, **{**options, "token_file": None}) as stranger:
        assert "user 'nobody'" in str(expect_error("notAuthenticated", lambda: stranger.get("a")))


def check_lock_modes(client, nodes):
    def try_lock(**options):
        return client.lock("app/modes", **{"ttl": 600, "wait": 0, **options})

    for mode in ({"shared": True}, {"permits": (1, 2)}):
        with try_lock(**mode) as first, try_lock(**mode) as second:
            assert first.fence < second.fence
            third = mode if "permits" in mode else {}
            expect_error("lockBusy", try_lock(**third).__enter__)
            expect_error("lockTimedOut", try_lock(**third, wait=0.2).__enter__)

    def hold_while_revoked():
        with try_lock(ttl=12) as lock:
            nodes.kvctl("holder", "release", "app/modes", "--yes")
            assert lock.lost.wait(120) and not lock.held

    def write_while_revoked():
        with try_lock(ttl=3600) as lock:
            unmet = [If.present("app/late")]
            assert not client.transaction(conditions=unmet, lock=lock)
            nodes.kvctl("holder", "release", "app/modes", "--yes")
            expect_error("fenced", lambda: client.put("app/late", "1", lock=lock))
            assert lock.lost.is_set() and not lock.held
            expect_error("fenced", lambda: client.increment("app/late", lock=lock))
            expect_error("fenced", lambda: client.transaction(conditions=unmet, lock=lock))
            assert client.get("app/late") is None

    expect_error("lockLost", hold_while_revoked)
    expect_error("lockLost", write_while_revoked)


def check_canceled_waiter(client):
    """Checks that a wait that another thread ends leaves nothing in the queue."""
    status = Request("GET", "/v1/locks/app/canceled")
    with client.lock("app/canceled", ttl=600):
        waiter = client.lock("app/canceled", ttl=600)
        result = background(waiter.acquire)
        wait_until(lambda: client._transport.request(status).body["waiterCount"], "the waiter")
        waiter.release()
        expect_error(roost.LockLost, lambda: result.result(120))
        assert client._transport.request(status).body["waiterCount"] == 0


def check_closed_waiter(client, nodes):
    """Checks that a waiter leaves the queue when it closes its socket or only its sending side."""

    def await_waiters(count):
        wait_until(
            lambda: (
                client._transport.request(Request("GET", "/v1/locks/app/eof")).body["waiterCount"]
                == count
            ),
            f"{count} waiters",
        )

    with client.lock("app/eof", ttl=600):
        waiters = [socket.create_connection(nodes.endpoints[0].split(":"), 120) for _ in range(2)]
        for waiter in waiters:
            waiter.sendall(
                b"POST /v1/locks/app/eof?ttl=1h&wait=1h HTTP/1.1\r\nHost: localhost\r\n\r\n"
            )
        await_waiters(2)
        waiters[0].close()
        await_waiters(1)
        with waiters[1]:
            waiters[1].shutdown(socket.SHUT_WR)
            await_waiters(0)


def check_rejections(nodes, options):
    """Checks that a rejected certificate or body is final, and is known to have had no effect."""
    subprocess.run(
        [
            "openssl",
            "req",
            "-x509",
            "-newkey",
            "ec",
            "-pkeyopt",
            "ec_paramgen_curve:P-256",
            "-nodes",
            "-subj",
            "/CN=app",
            "-keyout",
            "bad.key",
            "-out",
            "bad.pem",
        ],
        cwd=nodes.home,
        check=True,
        capture_output=True,
    )
    untrusted = {"certificate": nodes.home / "bad.pem", "key": nodes.home / "bad.key"}
    for changes, size, code in (
        (untrusted, 1, "certificateRejected"),
        (untrusted, 1 << 20, "certificateRejected"),
        ({}, 8 << 20, "tooLarge"),
    ):
        with roost.Client(nodes.endpoints, **{**options, **changes}) as client:
            error = expect_error(code, lambda: client.put("app/rejected", b"x" * size))
            assert not error.may_have_happened, error


def check_keys_survive_failover(nodes, options):
    """Repeats and reuses idempotency keys on the other nodes after the leader is killed."""

    def send(index, key, method, path, body=None):
        with roost.Client([nodes.endpoints[index]], **options) as client:
            return client._transport.request(Request(method, path, body).with_key(key)).body

    first = nodes.leader()
    fence = send(first, str(uuid.uuid4()), "POST", "/v1/locks/app/retry?ttl=5m")["fence"]
    increment = b'{"then":[{"op":"increment","key":"app/once","amount":1}]}'
    writes = [
        (str(uuid.uuid4()), "POST", "/v1/txn", increment),
        (str(uuid.uuid4()), "DELETE", f"/v1/locks/app/retry?fence={fence}"),
    ]
    responses = [send(first, *write) for write in writes]
    nodes.kill(first)
    for other in ((first + 1) % 3, (first + 2) % 3):
        assert [send(other, *write) for write in writes] == responses
        for key, *_ in writes:
            expect_error("idempotencyKeyReused", lambda: send(other, key, "PUT", "/v1/keys/app/b"))
        old_key = "01700000-0000-7000-8000-000000000000"
        expect_error("idempotencyKeyExpired", lambda: send(other, old_key, *writes[0][1:]))
    nodes.start(first)


class Workload:
    """Threads that increment one counter atomically, and another with a read and a write."""

    def __init__(self, client):
        self.client = client
        self.stop = threading.Event()
        self.sums, self.tokens, self.holders, self.watched = [], [], [], []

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

    def await_progress(self, tasks):
        sums, tokens = len(self.sums) + 5, len(self.tokens) + 5

        def has_progressed():
            for task in tasks:
                if task.done():
                    task.result()
            return len(self.sums) >= sums and len(self.tokens) >= tokens

        wait_until(has_progressed, "the workload to make progress")


def partition(nodes, victim):
    """Isolates a node, and waits until it can't serve a read."""

    def is_cut_off():
        try:
            return nodes.request(victim, "kv/range", timeout=1, key="AA==")[0] != 200
        except socket.timeout:
            return True

    nodes.isolate(victim)
    wait_until(is_cut_off, "the partition")


def await_current(mirror, client, prefix):
    wait_until(lambda: mirror.snapshot().entries == client.list(prefix).entries, "the mirror")


def check_faults(client, nodes, fault_count):
    workload = Workload(client)
    with concurrent.futures.ThreadPoolExecutor(7) as pool, client.lock("app/long", ttl=20) as lock:
        watcher = pool.submit(workload.watch, client.list("app/count").revision + 1)
        tasks = [pool.submit(task) for task in [workload.count, workload.count_under_lock] * 3]
        try:
            for fault in range(fault_count):
                workload.await_progress(tasks)
                victim = (nodes.leader() + (fault % 4 == 3)) % 3
                # A stopped node keeps its connections open, like a machine that lost power.
                if fault % 4 == 1:
                    nodes.processes[victim].send_signal(signal.SIGSTOP)
                elif fault % 4 == 2:
                    partition(nodes, victim)
                else:
                    nodes.kill(victim)
                workload.await_progress(tasks)
                if victim in nodes.processes:
                    nodes.heal()
                    nodes.processes[victim].send_signal(signal.SIGCONT)
                else:
                    nodes.start(victim)
                expect_error("lockBusy", client.lock("app/long", wait=0).__enter__)
        finally:
            workload.stop.set()
            concurrent.futures.wait(tasks)
            client.put("app/count/end", "")
        for task in [*tasks, watcher]:
            task.result()
        client.put("app/long", "still held", lock=lock)
    sums, tokens = workload.sums, workload.tokens
    assert sorted(sums) == list(range(1, len(sums) + 1)), "an increment was lost or repeated"
    assert workload.watched == sorted(sums), "the watch missed or repeated a change"
    assert int(client.get("app/count").value) == len(sums)
    assert tokens == sorted(set(tokens)), "fencing tokens must increase"
    assert int(client.get("app/locked").value) == len(tokens)
    return f"{len(sums)} increments and {len(tokens)} grants across {fault_count} faults"


def check_renewal_and_deadline(client, nodes):
    """Checks that a lock is renewed, and that its holder gives up when every node is silent."""
    stopped = []

    def hold():
        with client.lock("app/deadline", ttl=12) as lock:
            first_deadline = lock._deadline
            wait_until(lambda: lock._deadline > first_deadline or not lock.held, "a renewal")
            lock.check()
            for process in nodes.processes.values():
                process.send_signal(signal.SIGSTOP)
                stopped.append(process)
            assert lock.lost.wait(120)

    expect_error("lockLost", hold)
    assert stopped, "the lock was lost before its first renewal"
    with roost.Client(nodes.endpoints, timeout=3) as impatient:
        error = expect_error("unreachable", lambda: impatient.increment("app/count"))
        assert error.may_have_happened


def check_probes(nodes, options):
    """Checks that a client without a certificate reaches only the probes, even with a token."""
    context = ssl.create_default_context(cafile=options["ca"])
    host, port = nodes.endpoints[0].split(":")

    def status(path, name):
        connection = http.client.HTTPSConnection(host, port, context=context, timeout=60)
        headers = {
            "Host": name,
            "Authorization": f"Bearer {options['token_file'].read_text().strip()}",
        }
        connection.request("GET", path, headers=headers)
        return connection.getresponse().status

    assert status("/livez", "any.example") == 200
    wait_until(lambda: status("/readyz", "any.example") == 200, "readiness")
    for path in ("/", "/health", "/metrics", "/v1/keys/app/count", "/v3/kv/range"):
        assert status(path, host) == 403, path
    with context.wrap_socket(socket.create_connection((host, port)), server_hostname=host) as redis:
        redis.sendall(b"PING\r\n")
        assert redis.recv(100) == b"-ERR client certificate required\r\n"
    context.load_cert_chain(options["certificate"], options["key"])
    for name, expected in (("roost.example", 404), (socket.gethostname(), 404), ("evil.test", 403)):
        assert status("/v1/keys/app/missing", name) == expected, name


def check_stranded_clients(nodes, options, fault):
    """Checks a mirror, a watch, and a holder whose node fails with their connections open."""
    victim = (nodes.leader() + 1) % 3
    with roost.Client(nodes.endpoints, **options) as client:
        client._transport.preferred = victim
        with client.mirror("app/far") as mirror:
            changes = client.watch("app/far")
            assert client.put("app/far", "before") == next(changes).revision
            await_current(mirror, client, "app/far")
            change = background(next, changes)
            stranded = roost.Client(nodes.endpoints[victim], **options).lock("app/far", ttl=6)
            stranded.acquire()
            if fault == "partition":
                partition(nodes, victim)
            else:
                nodes.processes[victim].send_signal(signal.SIGSTOP)
            with client.lock("app/far", ttl=600) as successor:
                assert not stranded.held, "two clients hold the lock"
                expect_error("fenced", lambda: client.put("app/far", "late", lock=stranded))
                revision = client.put("app/far", "after", lock=successor)
            assert revision == change.result(120).revision
            await_current(mirror, client, "app/far")
    nodes.heal()
    nodes.processes[victim].send_signal(signal.SIGCONT)


def check_compaction(nodes, options):
    """Checks a mirror whose only node is down while the history that it needs is compacted."""
    with roost.Client(nodes.endpoints[1:], **options) as client:
        first = client.put("app/history/deleted", "")
        with roost.Client(nodes.endpoints[0], **options).mirror("app/history/") as mirror:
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
            with roost.Client(nodes.endpoints[1], **options) as late:
                late.list("app/history/")
                expect_error("compacted", lambda: next(late.watch("app/", start_revision=first)))
            nodes.start(0)
            assert list(background(next, updates).result(120).entries) == [b"app/history/added"]
            wait_until(lambda: not mirror.error, "the mirror to report its recovery")
        assert not list(updates)


def restore(nodes):
    for index in range(3):
        nodes.kill(index)
        shutil.rmtree(nodes.data(index))
    for index in range(3):
        nodes.start(index)
    nodes.kvctl("init", "--restore", "backup.roost")
    nodes.wait_until_ready()


def check_restores(nodes, options):
    """Restores one backup twice, under a mirror, a watch, a holder, and an unanswered write."""
    with roost.Client(nodes.endpoints, **options) as client, client.mirror("app/") as mirror:
        increment = Request(
            "POST", "/v1/txn", b'{"then":[{"op":"increment","key":"app/once","amount":1}]}'
        ).with_key(roost._transport._uuid7())
        client._transport.request(increment)
        nodes.kvctl("backup", "create", "backup.roost")
        (holder := client.lock("app/restored", ttl=3600)).acquire()
        for _ in range(2):
            client.put("app/undone", "1", lock=holder)
            await_current(mirror, client, "app/")
            change = background(next, client.watch("app/"))
            restore(nodes)
            expect_error(roost.Compacted, lambda: change.result(120))
            # On a slow machine, the retry is rejected as too old.
            with contextlib.suppress(roost.Error):
                client._transport.request(increment)
            assert client.get("app/once").value == b"1", "the increment was applied twice"
            await_current(mirror, client, "app/")
            assert "app/undone" not in mirror
            previous, holder = holder, client.lock("app/restored", ttl=3600)
            holder.acquire()
            assert holder.fence > previous.fence
            expect_error("fenced", lambda: client.put("app/undone", "1", lock=previous))
        holder.release()


def run_recovery():
    with Nodes(is_secure=True) as nodes:
        options = nodes.user_options("write app/", "lock app/")
        check_admin_socket(nodes)
        check_token_rotation(nodes, options)
        check_compaction(nodes, options)
        check_restores(nodes, options)
        for fault in ("partition", "freeze"):
            check_stranded_clients(nodes, options, fault)
    return "compaction, restores, and stranded clients passed"


def run(fault_count, is_secure):
    with Nodes(is_secure=is_secure) as nodes:
        options = nodes.user_options("write app/", "lock app/") if is_secure else {}
        with LossyClient(nodes.endpoints, **options) as client:
            check_keys(client)
            check_list_and_watch(client)
            check_idioms(client)
            check_long_cursor(client)
            check_lock_modes(client, nodes)
            check_canceled_waiter(client)
            if is_secure:
                check_leases(client, nodes)
                check_probes(nodes, options)
                check_denials(client, nodes, options)
                check_rejections(nodes, options)
            else:
                check_closed_waiter(client, nodes)
            check_keys_survive_failover(nodes, options)
            with client.mirror("app/") as mirror:
                summary = check_faults(client, nodes, fault_count)
                await_current(mirror, client, "app/")
            if not is_secure:
                check_renewal_and_deadline(client, nodes)
    return f"{'auth and TLS' if is_secure else 'plain'}: {summary}"
