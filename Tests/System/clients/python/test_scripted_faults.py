"""Tests the client without a cluster, under faults that need exact timing."""

import contextlib
import multiprocessing
import pickle
import queue
import socket
import threading
import time
import uuid
import warnings
from unittest import mock

import pytest
import roost

from support.node_processes import free_port, wait_until

from .helpers import background, raises_code


def client_of(listener):
    listener.settimeout(120)
    host, port = listener.getsockname()[:2]
    return roost.Client(f"[{host}]:{port}" if ":" in host else f"{host}:{port}", timeout=120)


# Keeps a busy machine from causing probes, which the test's listener doesn't expect.
without_probes = mock.patch.multiple("roost._transport", _capped=lambda *_: 120)


def scripted(attempt, **options):
    client = roost.Client("a,b,c", **options)
    client._transport.attempt = attempt
    return client


def test_passes_over_minority_of_untrusted_nodes():
    """Checks that a client passes over a minority of nodes with the wrong certificates."""
    denial = roost.PermissionDenied("certificateRejected", "")
    assert scripted(mock.Mock(side_effect=[denial, {"revision": 2}])).put("a", "1") == 2
    client = scripted(mock.Mock(side_effect=[denial] * 3))
    with raises_code(denial.code):
        client.put("a", "1")
    change = roost.Change(b"a", b"1", 2, 1)
    with mock.patch("roost._watches._stream", side_effect=[denial, [([change], 2, None)]]):
        assert next(client.watch(start_revision=1)) == change


@pytest.mark.parametrize("code, expected", [("conditionFailed", False), ("notAuthenticated", True)])
def test_only_result_settles_unknown_outcome(code, expected):
    """Checks that only the result of a write settles an earlier attempt's unknown outcome."""
    attempt = mock.Mock(
        side_effect=[roost.Unavailable("unreachable", "", True), roost.Error(code, "")]
    )
    with raises_code(code) as raised:
        scripted(attempt).put("a", "1")
    assert pickle.loads(pickle.dumps(raised.value)).may_have_happened == expected


def test_refused_connection_has_definite_outcome():
    client = roost.Client(f"127.0.0.1:{free_port()}", timeout=0)
    with pytest.raises(roost.Unavailable) as raised:
        client.put("a", "1")
    assert not raised.value.may_have_happened


@pytest.mark.parametrize("is_sent", [False, True], ids=["unsent", "sent"])
def test_write_outlasts_idempotency_key_only_if_unsent(is_sent):
    """Checks that a write outlasts its key only if it had no effect, and keeps a node's reason."""
    replies = [
        roost.Unavailable("noQuorum", "", False, {"code": "noQuorum"}),
        roost.Unavailable("unreachable", "", is_sent),
        roost.Error("idempotencyKeyExpired", "", True, {"unixTimeSeconds": int(time.time())}),
        {"revision": 2},
    ]
    client = scripted(mock.Mock(side_effect=replies), timeout=120)
    if is_sent:
        with raises_code("noQuorum") as raised:
            client.put("a", "1")
        assert raised.value.may_have_happened
    else:
        assert client.put("a", "1") == 2


@pytest.mark.parametrize("skew", [-600, 600])
def test_write_has_expiring_key_despite_wrong_clock(skew):
    """A node that was paused with an attempt in its buffer can reject only a UUIDv7 as too old."""
    node_time = int(time.time()) + skew

    def reject_unless_current(_, request):
        key = uuid.UUID(request.headers["Idempotency-Key"])
        assert key.version == 7
        if abs((key.int >> 80) / 1000 - node_time) < 300:
            return {"revision": 2}
        code = "idempotencyKeyExpired" if skew > 0 else "idempotencyKeyInFuture"
        raise roost.Error(code, "", False, {"unixTimeSeconds": node_time})

    attempt = mock.Mock(side_effect=reject_unless_current)
    client = scripted(attempt, timeout=0)
    assert [client.put("a", "1"), client.put("a", "1")] == [2, 2]
    assert attempt.call_count == 3


def test_rejected_retry_corrects_clock():
    rejection = roost.Error("idempotencyKeyExpired", "", True, {"unixTimeSeconds": 2**33})
    client = scripted(mock.Mock(side_effect=[roost.Unavailable("timedOut", "", True), rejection]))
    with raises_code("timedOut"):
        client.put("a", "1")
    assert client._transport._clock_offset > 0


def test_key_stays_valid_when_correction_of_clock_is_obsolete():
    """The host's clock was a century ahead when the client measured it, and has since been set."""
    attempt = mock.Mock(return_value={"revision": 2})
    client = scripted(attempt)
    client._transport._clock_offset = -100 * 365 * 86_400
    client.put("a", "1")
    assert uuid.UUID(attempt.call_args.args[1].headers["Idempotency-Key"]).version == 7


def test_rejects_duration_of_wrong_type():
    client = scripted(mock.Mock())
    for call in (
        lambda: client.put("a", "1", ttl="5s"),
        lambda: client.lock("a", wait="5s"),
        lambda: client.lease("5s"),
        lambda: roost.Client("a", timeout="5s"),
    ):
        with pytest.raises(TypeError, match="expected seconds or a timedelta, got str"):
            call()


def test_write_backs_off_and_fails_if_nodes_keep_rejecting_its_key():
    attempt = mock.Mock(side_effect=roost.Error("idempotencyKeyInFuture", ""))
    with raises_code("idempotencyKeyInFuture") as raised:
        scripted(attempt, timeout=0.3).put("a", "1")
    assert not raised.value.may_have_happened and attempt.call_count < 10


@pytest.mark.parametrize(
    "statuses, silence, successor",
    [
        ((200, 200, 200), 1, None),
        ((200, 200, 200), 4, 1),
        ((None, None, 200), 1, 2),
        ((503, 503, 200), 1, 2),
        ((503, 503, None), 4, None),
        ((None, 503, 503), 1, 1),
    ],
    ids=str,
)
def test_leaves_late_node_according_to_probes(statuses, silence, successor):
    """Checks when a client leaves node 0, given the status of each node's readiness probe."""

    def exchange(index, probe, _):
        if statuses[index] is None:
            raise roost.Unavailable("unreachable", "timed out")
        return (statuses[index] if probe.path == "/readyz" else 200), b""

    transport = roost.Client("a,b,c")._transport
    transport._exchange = exchange
    with mock.patch("time.clock_gettime", lambda _: 0):
        problem = transport._find_problem(0, roost._transport.Request("GET", "/"), silence, 1)
        assert (problem and transport.leave(0)) == successor


def test_read_only_transaction_has_no_idempotency_key():
    attempt = mock.Mock(return_value={"succeeded": True, "revision": 1, "results": []})
    for operation in (roost.Op.get, roost.Op.delete):
        scripted(attempt).transaction(otherwise=[operation("a")])
        has_key = "Idempotency-Key" in attempt.call_args.args[1].headers
        assert has_key == (operation is roost.Op.delete)


@pytest.mark.parametrize("body", ["Bad Gateway", None, [], {"error": {"status": 502}}], ids=str)
def test_proxy_error_is_retried_with_unknown_outcome(body):
    """Checks that any JSON from a proxy is retried, and leaves the outcome unknown."""
    error = roost._errors.response_error(502, body)
    assert isinstance(error, roost.Unavailable) and error.may_have_happened and str(error)


def test_lock_gives_up_on_silent_nodes_only_after_wait():
    """Checks when an acquisition gives up on silent nodes, using a simulated clock."""
    clock, recovery = 0, float("inf")

    def attempt(index, request):
        nonlocal clock
        if clock >= recovery:
            return {"fence": "1"}
        clock += 1
        raise roost.Unavailable("unreachable", "timed out", True)

    client = scripted(attempt)
    with mock.patch("time.clock_gettime", lambda _: clock), mock.patch("time.sleep"):
        with raises_code("unreachable"):
            client.lock("a", wait=1).acquire()
        assert clock == 6
        for outage in (3, 7500):
            clock, recovery = 0, outage
            with client.lock("a"):
                assert clock == outage


@pytest.mark.parametrize(
    "error",
    [roost.Unavailable("unreachable", ""), roost.Error("stillWaiting", "")],
    ids=lambda error: error.code,
)
def test_lock_warns_only_about_unreachable_cluster(error):
    """Checks that a wait for the cluster is logged, but not a wait for another holder."""
    failures = [error] * 30
    client = scripted(mock.Mock(side_effect=[*failures, {"fence": "1"}, {}]))
    with mock.patch("time.sleep"), mock.patch("roost._transport.logger") as logger:
        with client.lock("a", ttl=3600):
            assert logger.warning.call_count == (error.code == "unreachable")


def test_lock_release_ends_acquire():
    """Checks a release during a wait, during an outage, and just before a grant arrives."""

    def attempt(index, request):
        if request.path.endswith("&cancel"):
            methods.append("cancel")
            raise roost.LockLost("lockNotHeld", "")
        methods.append(request.method)
        if request.method == "POST":
            assert methods == ["POST"], "the request was repeated after the release"
            background(lock.release).result(120)
            if error:
                raise error
        return {"fence": "1"}

    for error in (roost.Error("stillWaiting", ""), roost.Unavailable("unreachable", ""), None):
        for options in ({}, {"timeout": 600}, {"blocking": False}):
            methods, lock = [], scripted(attempt).lock("a", ttl=3600)
            with pytest.raises(roost.LockLost):
                lock.acquire(**options)
            assert not lock.held and methods == ["POST", "cancel" if error else "DELETE"]


def test_lock_release_before_acquire():
    """Checks that a release stops a thread that is about to acquire, but not a later retry."""
    replies = [roost.LockBusy("lockBusy", ""), {"fence": "1"}, {}]
    client = scripted(mock.Mock(side_effect=replies))
    (lock := client.lock("a", wait=0)).release()
    with pytest.raises(roost.LockLost):
        background(lock.acquire).result(120)
    (lock := client.lock("a", ttl=3600)).release()
    assert not lock.acquire(blocking=False)
    background(lock.release).result(120)
    with lock:
        assert lock.held


def test_lock_is_lost_despite_hung_renewal():
    """Checks that the loss is signaled within the TTL, although a renewal never returns."""
    clock, resume = 0, threading.Event()

    def attempt(index, request):
        nonlocal clock
        if request.method == "PUT":
            clock = 0.095
            resume.wait()
        return {"fence": "1"}

    with mock.patch("time.clock_gettime", lambda _: clock):
        lock = scripted(attempt).lock("a", ttl=0.1)
        lock.acquire()
        assert lock.lost.wait(120)
        resume.set()
        with pytest.raises(roost.LockLost):
            lock.check()


@pytest.mark.parametrize("answered", [0, 3], ids=["first", "last"])
@without_probes
def test_any_overlapping_renewal_can_succeed(answered):
    """Checks that the first attempt can succeed in a slow cluster, and the last past a bad node."""
    with socket.create_server(("127.0.0.1", 0)) as listener, contextlib.ExitStack() as stack:
        lock = client_of(listener).lock("a", ttl=1)
        renewal = background(lock._renew, 120)
        connections = [stack.enter_context(listener.accept()[0]) for _ in range(4)]
        assert all(connection.recv(4096).startswith(b"PUT") for connection in connections)
        received_at = roost._transport.now()
        connections[answered].sendall(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n{}")
        assert renewal.result(120) <= received_at, "the TTL must count from the request"


def test_renewal_works_without_threads():
    lock = scripted(mock.Mock(return_value={})).lock("a")
    with mock.patch("threading.Thread.start", side_effect=RuntimeError):
        assert lock._renew(120)


def test_resolver_keeps_last_result():
    """Checks that the last result outlasts a failed or hung lookup, but not a changed address."""
    answers = queue.Queue()

    def look_up(*_, **__):
        if not (addresses := answers.get()):
            raise socket.gaierror("the name server is down")
        return [(0, 0, 0, "", (address, 0)) for address in addresses]

    resolver = roost._resolver.Resolver("node")
    with mock.patch("socket.getaddrinfo", look_up):
        with pytest.raises(socket.timeout):
            resolver.addresses(0)
        for answer in (["10.0.0.1"], []):
            answers.put(answer)
            assert [resolver.addresses(120) for _ in range(3)] == [["10.0.0.1"]] * 3
        answers.put(["10.0.0.2"])
        wait_until(lambda: resolver.addresses(120) == ["10.0.0.2"], "the new address")


def run_forked(function):
    child = multiprocessing.get_context("fork").Process(target=function, daemon=True)
    child.start()
    return child


def test_forked_child_leaves_lock_alone():
    attempt = mock.Mock(return_value={"fence": "1"})

    def release():
        assert not lock.held and lock.lost.is_set()
        lock.release()
        assert attempt.call_count == 1, "the child released its parent's lock"

    with scripted(attempt).lock("a", ttl=3600) as lock:
        (child := run_forked(release)).join(120)
        assert child.exitcode == 0


@without_probes
def test_reuses_connection_except_after_fork_or_interrupt():
    """Checks that a connection is reused, but not after a fork or an interrupted request."""

    def respond(connection):
        connection.settimeout(120)
        assert connection.recv(4096).startswith(b"DELETE")
        connection.sendall(b'HTTP/1.1 200 OK\r\nContent-Length: 18\r\n\r\n{"deletedCount":1}')
        return connection

    try:
        listener = socket.create_server(("::1", 0), family=socket.AF_INET6)
    except OSError:
        warnings.warn("using IPv4, because the host has no IPv6 loopback address", stacklevel=1)
        listener = socket.create_server(("127.0.0.1", 0))
    client = client_of(listener)
    calls = background(lambda: client.delete("a") and client.delete("a"))
    with listener, respond(respond(listener.accept()[0])):
        assert calls.result(120)
        child = run_forked(lambda: client.delete("a"))
        with respond(listener.accept()[0]):
            child.join(120)
        with mock.patch("http.client.HTTPResponse.begin", side_effect=KeyboardInterrupt):
            with pytest.raises(KeyboardInterrupt):
                client.delete("a")
        call = background(client.delete, "a")
        with respond(listener.accept()[0]):
            assert call.result(120)


@without_probes
def test_retry_behind_balancer_uses_new_connection():
    """Checks that a retry uses a new connection, which can reach another node."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        call = background(client_of(listener).delete, "a")
        with contextlib.ExitStack() as connections:
            for status in (503, 200):
                connection = connections.enter_context(listener.accept()[0])
                connection.recv(4096)
                head = b"HTTP/1.1 %d -\r\nContent-Length: 18\r\n\r\n" % status
                connection.sendall(head + b'{"deletedCount":1}')
            assert call.result(120)


@without_probes
def test_watch_resumes_mid_revision():
    """Checks that a revision is delivered once if the connection ends between its changes."""
    first, second = (
        b'data: {"type":"put","key":"%s","value":"","revision":5}\n' % key for key in (b"a", b"b")
    )
    bodies = [
        b"id: 4\n\n" + first + b"\n" + second + b"id: ",
        first + b"\n" + second + b"id: 5\n\n",
    ]
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(120)
        watch = client_of(listener).watch(start_revision=1)
        keys = background(lambda: [next(watch).key, next(watch).key])
        for body in bodies:
            with listener.accept()[0] as connection:
                request = connection.recv(4096)
                connection.sendall(b"HTTP/1.1 200 OK\r\nConnection: close\r\n\r\n" + body)
        assert keys.result(120) == [b"a", b"b"] and b"startRevision=5" in request
