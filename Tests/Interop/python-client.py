"""Tests Docs/Examples/roost.py and HTTP retries against a cluster whose nodes are killed.

Runs once without security, and once as an ordinary user with auth and mutual TLS.

usage: python3 Tests/Interop/python-client.py [--bin DIRECTORY] [--faults COUNT]
"""

import argparse
import concurrent.futures
import contextlib
import http.client
import multiprocessing
import random
import signal
import socket
import ssl
import subprocess
import sys
import threading
import uuid
from unittest import mock

from node_processes import BIN, ROOT, RoostCluster, wait_until

sys.path.insert(0, str(ROOT / "Docs/Examples"))
import roost


class LossyClient(roost.Client):
    """A client that loses some responses, so that applied writes are retried on another node."""

    lost_count = 0

    def _send(self, index, request, timeout):
        response = super()._send(index, request, timeout)
        if random.random() < 0.1:
            LossyClient.lost_count += 1
            raise ConnectionResetError("the test dropped the response")
        return response


def expect_error(code, action):
    try:
        action()
    except roost.Error as error:
        assert error.code == code, f"expected {code}, got {error}"
        return error
    raise AssertionError(f"expected {code}")


def check_keys(client):
    key, value = b"app/\xff?&# %", bytes(range(256))
    revision = client.put(key, value, if_revision=0)
    assert client.get(key) == (value, revision, 1)
    error = expect_error("conditionFailed", lambda: client.put(key, "other", if_revision=0))
    assert not error.may_have_happened
    result = client.transaction(conditions=[{"check": "value", "key": key, "value": value}],
                                then=[{"op": "get", "key": key}])
    assert roost.decode(result["results"][0]["entry"]["value"]) == value
    assert client.delete(key, if_revision=revision) and client.get(key) is None


def check_list_and_watch(client):
    keys = [b"app/list/%04d\xff" % index for index in range(1001)]
    client.transaction(then=[{"op": "put", "key": key, "value": key} for key in keys])
    listing = client.list("app/list/")
    assert [(key, entry.value) for key, entry in listing.entries.items()] == list(zip(keys, keys))
    client.delete(keys[0])
    changes = client.watch("app/list/", start_revision=listing.revision + 1)
    assert next(changes)[:2] == (keys[0], None)
    changes.close()


def check_watch_resumes_mid_revision():
    """Checks that a revision is delivered once if the connection ends between its changes."""
    first, second = (b'data: {"type":"put","key":"%s","value":"","revision":5}\n' % key
                     for key in (b"a", b"b"))
    bodies = [b"id: 4\n\n" + first + b"\n" + second + b"id: ",
              first + b"\n" + second + b"id: 5\n\n"]
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(120)
        watch = roost.Client(f"127.0.0.1:{listener.getsockname()[1]}").watch(idle_timeout=120)
        with concurrent.futures.ThreadPoolExecutor(1) as pool:
            keys = pool.submit(lambda: [next(watch).key, next(watch).key])
            for body in bodies:
                with listener.accept()[0] as connection:
                    request = connection.recv(4096)
                    connection.sendall(b"HTTP/1.1 200 OK\r\nConnection: close\r\n\r\n" + body)
            assert keys.result() == [b"a", b"b"] and b"startRevision=5" in request


def check_denials(client, nodes, options):
    """Checks that an error keeps the cluster's reason for rejecting a client."""
    for action in (lambda: client.put("other", "1"), lambda: next(client.watch("other"))):
        assert "user 'app' lacks" in str(expect_error("permissionDenied", action))
    with roost.Client(nodes.endpoints, **{**options, "token": None}) as stranger:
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
            nodes.kvctl("holder", "release", "app/modes", "--yes")
            expect_error("fenced", lambda: client.put("app/late", "1", lock=lock))
            assert lock.lost.is_set() and not lock.held

    expect_error("lockLost", hold_while_revoked)
    expect_error("lockLost", write_while_revoked)


def check_closed_waiter(client, nodes):
    """Checks that a waiter leaves the queue when it closes its socket or only its sending side."""
    def await_waiters(count):
        wait_until(lambda: client._request("GET", "/v1/locks/app/eof").body["waiterCount"] == count,
                   f"{count} waiters")

    with client.lock("app/eof", ttl=600):
        waiters = [socket.create_connection(nodes.endpoints[0].split(":"), 120) for _ in range(2)]
        for waiter in waiters:
            waiter.sendall(b"POST /v1/locks/app/eof?ttl=1h&wait=1h HTTP/1.1\r\n"
                           b"Host: localhost\r\n\r\n")
        await_waiters(2)
        waiters[0].close()
        await_waiters(1)
        with waiters[1]:
            waiters[1].shutdown(socket.SHUT_WR)
            await_waiters(0)


def check_rejections(nodes, options):
    """Checks that a rejected certificate or body is final, and is known to have had no effect."""
    subprocess.run(["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt",
                    "ec_paramgen_curve:P-256", "-nodes", "-subj", "/CN=app", "-keyout", "bad.key",
                    "-out", "bad.pem"], cwd=nodes.home, check=True, capture_output=True)
    untrusted = {"certificate": nodes.home / "bad.pem", "key": nodes.home / "bad.key"}
    for changes, size, code in ((untrusted, 1, "unreachable"), (untrusted, 1 << 20, "unreachable"),
                                ({}, 8 << 20, "tooLarge")):
        with roost.Client(nodes.endpoints, **{**options, **changes}) as client:
            error = expect_error(code, lambda: client.put("app/rejected", b"x" * size))
            assert not error.may_have_happened and not error._is_transient, error


def check_lock_timeouts():
    """Checks when an acquisition gives up on silent nodes, using a simulated clock."""
    clock, recovery = 0, float("inf")

    def send(index, request, timeout):
        nonlocal clock
        if clock >= recovery:
            return 200, {"fence": "1"}
        clock += timeout
        raise socket.timeout()

    client = roost.Client("a:1,b:1,c:1")
    client._send = send
    with mock.patch("roost._now", lambda: clock), mock.patch("time.sleep"):
        expect_error("unreachable", client.lock("a", wait=1).__enter__)
        assert clock == 9, "expected one attempt per node"
        for outage in (3, 7500):
            clock, recovery = 0, outage
            with client.lock("a"):
                assert clock == outage


def check_process_lifecycle():
    """Checks that a forked child has its own connection, and that killing it resets that."""
    def respond(connection):
        connection.recv(4096)
        connection.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n{}")

    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(120)
        client = roost.Client(f"127.0.0.1:{listener.getsockname()[1]}", attempt_timeout=120)
        with concurrent.futures.ThreadPoolExecutor(1) as pool:
            first = pool.submit(client._request, "GET", "/")
            respond(parent := listener.accept()[0])
            first.result()
        child = multiprocessing.get_context("fork").Process(target=client.lock("a").__enter__)
        child.start()
        try:
            waiter = listener.accept()[0]
            assert waiter.recv(4096).startswith(b"POST /v1/locks/a")
        finally:
            child.kill()
            child.join()
        with parent, waiter, client, contextlib.suppress(ConnectionResetError):
            raise AssertionError(f"expected a reset, got {waiter.recv(1)}")


def check_keys_survive_failover(nodes, options):
    """Repeats and reuses idempotency keys on the other nodes after the leader is killed."""
    def send(index, key, method, path, body=None):
        with roost.Client([nodes.endpoints[index]], **options) as client:
            return client._request(method, path, body, {"Idempotency-Key": key}).body

    first = nodes.leader()
    fence = send(first, str(uuid.uuid4()), "POST", "/v1/locks/app/retry?ttl=5m")["fence"]
    increment = '{"then":[{"op":"increment","key":"app/once","amount":1}]}'
    writes = [(str(uuid.uuid4()), "POST", "/v1/txn", increment),
              (str(uuid.uuid4()), "DELETE", f"/v1/locks/app/retry?fence={fence}")]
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
        for change in self.client.watch("app/count", start_revision=start_revision, idle_timeout=1):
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
                else:
                    nodes.kill(victim)
                workload.await_progress(tasks)
                if victim in nodes.processes:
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
            wait_until(lambda: not lock.held, "the deadline")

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
        headers = {"Host": name, "Authorization": f"Bearer {options['token']}"}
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


def user_options(nodes):
    """Creates an ordinary user and a certificate that belongs to no user."""
    nodes.kvctl("setup", "--client", "nobody")
    return {
        "token": nodes.add_user("app", "write app/", "lock app/"),
        "ca": nodes.setup / "ca.pem",
        "certificate": nodes.setup / "clients/nobody.pem",
        "key": nodes.setup / "clients/nobody.key",
    }


def run(arguments, is_secure):
    with RoostCluster(bin_dir=arguments.bin, is_secure=is_secure) as nodes:
        options = user_options(nodes) if is_secure else {}
        with LossyClient(nodes.endpoints, **options, attempt_timeout=1) as client:
            check_keys(client)
            check_list_and_watch(client)
            check_lock_modes(client, nodes)
            if is_secure:
                check_probes(nodes, options)
                check_denials(client, nodes, options)
                check_rejections(nodes, options)
            else:
                check_closed_waiter(client, nodes)
            check_keys_survive_failover(nodes, options)
            summary = check_faults(client, nodes, arguments.faults)
            if not is_secure:
                check_renewal_and_deadline(client, nodes)
    return f"python-client ({'auth and TLS' if is_secure else 'plain'}): {summary}"


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--bin", default=BIN)
    parser.add_argument("--faults", type=int, default=3)
    arguments = parser.parse_args()
    check_lock_timeouts()
    check_process_lifecycle()
    check_watch_resumes_mid_revision()
    with concurrent.futures.ThreadPoolExecutor(2) as runs:
        print(*runs.map(run, [arguments] * 2, [False, True]), sep="\n")
    assert LossyClient.lost_count > 0, "no response was dropped"
