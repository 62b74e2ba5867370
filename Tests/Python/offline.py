"""Tests the client without a cluster: its settings, its API, and faults that need exact timing."""

import ast
import concurrent.futures
import contextlib
import inspect
import multiprocessing
import os
import pickle
import queue
import socket
import tempfile
import threading
from pathlib import Path
from unittest import mock

import roost

import frozen
from support import ROOT, background, expect_error, free_port, wait_until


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


def describe(name, kind):
    """Yields a class's public bases, attributes, methods, and parameters."""
    yield name
    for base in kind.__mro__:
        if base is not kind and base.__name__ in (*vars(roost), "Exception", "Mapping"):
            yield f"{name} is a subclass of {base.__name__}"
        if not base.__module__.startswith("roost."):
            continue
        for field, annotation in vars(base).get("__annotations__", {}).items():
            yield f"{name}.{field}: {annotation}"
        for node in ast.walk(ast.parse(inspect.getsource(base))):
            if isinstance(node, ast.Attribute) and isinstance(node.ctx, ast.Store):
                if ast.unparse(node.value) == "self" and not node.attr.startswith("_"):
                    yield f"{name}.{node.attr}"
            elif isinstance(node, ast.FunctionDef):
                # Only a client creates instances of the other classes.
                if node.name == "__init__" and name not in ("Client", "Error"):
                    continue
                if not node.name.startswith("_") or node.name.endswith("__"):
                    yield from describe_member(f"{name}.{node.name}", getattr(base, node.name))


def describe_member(name, member):
    if isinstance(member, property):
        yield f"{name}: {inspect.signature(member.fget).return_annotation}"
        return
    signature = inspect.signature(member)
    parameters = [item for item in signature.parameters.values() if item.name not in ("self", "_")]
    required = ", ".join(item.name for item in parameters if item.default is item.empty)
    yield f"{name}({required}) -> {signature.return_annotation}"
    for position, item in enumerate(parameters, 1):
        place = "keyword" if item.kind is item.KEYWORD_ONLY else f"argument {position}"
        yield f"{name} {place} {item}"


def check_package():
    package = Path(roost.__file__).parent
    assert ROOT / "Sources" not in package.parents and (package / "py.typed").exists()
    version = roost.__version__.replace("rc", "-rc.")
    assert f'"{version}' in (ROOT / "Sources/Support/Base/Program.swift").read_text()
    public = [item for item in vars(roost).items() if not item[0].startswith("_")]
    problems = frozen.compare("python", [line for item in public for line in describe(*item)])
    assert not problems, "\n".join(problems)


def check_settings():
    def resolve(variables, **options):
        variables = {f"ROOST_{name}": value for name, value in {"HOME": home, **variables}.items()}
        with mock.patch.dict(os.environ, variables), mock.patch("roost._client.Transport") as made:
            roost.Client(**options)
        (addresses, tls, token_file), _, timeout = made.call_args.args
        return ",".join(map(str, addresses)), tls and tls.ca, token_file, timeout

    with tempfile.TemporaryDirectory() as home:
        Path(home, "clusters").write_text(
            "# Saved\n  dev d:1\n* live a:1,b:1 tls-ca=/ca\n  spaced s:1 tls-ca=/my%20ca%2520\n"
        )
        Path(home, "tokens").mkdir()
        Path(token := f"{home}/tokens/live").touch()
        for variables, options, expected in [
            ({}, {}, ("a:1,b:1", "/ca", token, 30)),
            ({"CLUSTER": "dev", "TIMEOUT": "1.5m"}, {}, ("d:1", None, None, 90)),
            ({"CLUSTER": "spaced"}, {}, ("s:1", "/my ca%20", None, 30)),
            ({"ENDPOINTS": "http://B:1/"}, {}, ("b:1", "/ca", token, 30)),
            ({"ENDPOINTS": "b:1,x"}, {}, ("b:1,x:7401", None, None, 30)),
            ({"ENDPOINTS": "x"}, {"cluster": "dev"}, ("d:1", None, None, 30)),
            ({"ENDPOINTS": "[::1], unix:/s"}, {}, ("[::1]:7401,unix:/s", None, None, 30)),
            ({"TLS_CA": "/c", "TOKEN_FILE": "/t"}, {"endpoints": ["a:1"]}, ("a:1", "/c", "/t", 30)),
            ({}, {"certificate": "/c", "key": "/k"}, ("a:1,b:1", "/ca", None, 30)),
        ]:
            assert resolve(variables, **options) == expected, (variables, options)
        for variables in [
            {"CLUSTER": "missing"},
            {"CLUSTER": "dev", "ENDPOINTS": "a:1"},
            {"ENDPOINTS": ""},
            {"ENDPOINTS": "https://x"},
            {"TIMEOUT": "soon"},
            {"TOKEN_FILE": ""},
        ]:
            expect_error(ValueError, lambda: resolve(variables))
    expect_error(ValueError, lambda: roost.Client("remote", token="secret"))
    expect_error(ValueError, lambda: roost.Client("localhost", token=""))


def check_untrusted_node():
    """Checks that a client passes over a minority of nodes with the wrong certificates."""
    denial = roost.PermissionDenied("certificateRejected", "")
    assert scripted(mock.Mock(side_effect=[denial, {"revision": 2}])).put("a", "1") == 2
    client = scripted(mock.Mock(side_effect=[denial] * 3))
    expect_error(denial.code, lambda: client.put("a", "1"))
    change = roost.Change(b"a", b"1", 2, 1)
    with mock.patch("roost._watches._stream", side_effect=[denial, [([change], 2, None)]]):
        assert next(client.watch(start_revision=1)) == change


def check_outcomes():
    """Checks that only the result of a write settles an earlier attempt's unknown outcome."""
    for code, expected in [
        ("conditionFailed", False),
        ("notAuthenticated", True),
    ]:
        attempt = mock.Mock(
            side_effect=[roost.Unavailable("unreachable", "", True), roost.Error(code, "")]
        )
        error = expect_error(code, lambda: scripted(attempt).put("a", "1"))
        assert pickle.loads(pickle.dumps(error)).may_have_happened == expected, code
    client = roost.Client(f"127.0.0.1:{free_port()}", timeout=0)
    assert not expect_error(roost.Unavailable, lambda: client.put("a", "1")).may_have_happened


def check_long_outage():
    """Checks that a write outlasts its key only if it had no effect, and keeps a node's reason."""
    for is_sent in (False, True):
        replies = [
            roost.Unavailable("noQuorum", "", False, {"code": "noQuorum"}),
            roost.Unavailable("unreachable", "", is_sent),
            roost.Error("idempotencyKeyExpired", "", True),
            {"revision": 2},
        ]
        client = scripted(mock.Mock(side_effect=replies), timeout=120)
        if is_sent:
            assert expect_error("noQuorum", lambda: client.put("a", "1")).may_have_happened
        else:
            assert client.put("a", "1") == 2


def check_late_replies():
    """Checks when a client leaves node 0, given the status of each node's readiness probe."""

    def exchange(index, probe, _):
        if statuses[index] is None:
            raise roost.Unavailable("unreachable", "timed out")
        return (statuses[index] if probe.path == "/readyz" else 200), b""

    for statuses, silence, successor in [
        ((200, 200, 200), 1, None),
        ((200, 200, 200), 4, 1),
        ((None, None, 200), 1, 2),
        ((503, 503, 200), 1, 2),
        ((503, 503, None), 4, None),
        ((None, 503, 503), 1, 1),
    ]:
        transport = roost.Client("a,b,c")._transport
        transport._exchange = exchange
        with mock.patch("time.clock_gettime", lambda _: 0):
            problem = transport._find_problem(0, roost._transport.Request("GET", "/"), silence, 1)
            assert (problem and transport.leave(0)) == successor, statuses


def check_read_only_transaction():
    attempt = mock.Mock(return_value={"succeeded": True, "revision": 1, "results": []})
    for operation in (roost.Op.get, roost.Op.delete):
        scripted(attempt).transaction(otherwise=[operation("a")])
        has_key = "Idempotency-Key" in attempt.call_args.args[1].headers
        assert has_key == (operation is roost.Op.delete)


def check_proxy_errors():
    """Checks that any JSON from a proxy is retried, and leaves the outcome unknown."""
    for body in ("Bad Gateway", None, [], {"error": {"status": 502}}):
        error = roost._errors.response_error(502, body)
        assert isinstance(error, roost.Unavailable) and error.may_have_happened and str(error), body


def check_lock_timeouts():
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
        expect_error("unreachable", client.lock("a", wait=1).acquire)
        assert clock == 6
        for outage in (3, 7500):
            clock, recovery = 0, outage
            with client.lock("a"):
                assert clock == outage


def check_unreachable_lock_warns():
    """Checks that a wait for the cluster is logged, but not a wait for another holder."""
    for error in (roost.Unavailable("unreachable", ""), roost.Error("stillWaiting", "")):
        failures = [error] * 30
        client = scripted(mock.Mock(side_effect=[*failures, {"fence": "1"}, {}]))
        with mock.patch("time.sleep"), mock.patch("roost._transport.logger") as logger:
            with client.lock("a", ttl=3600):
                assert logger.warning.call_count == (error.code == "unreachable")


def check_release_ends_acquire():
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
            expect_error(roost.LockLost, lambda: lock.acquire(**options))
            assert not lock.held and methods == ["POST", "cancel" if error else "DELETE"]


def check_release_before_acquire():
    """Checks that a release stops a thread that is about to acquire, but not a later retry."""
    replies = [roost.LockBusy("lockBusy", ""), {"fence": "1"}, {}]
    client = scripted(mock.Mock(side_effect=replies))
    (lock := client.lock("a", wait=0)).release()
    expect_error(roost.LockLost, background(lock.acquire).result)
    (lock := client.lock("a", ttl=3600)).release()
    assert not lock.acquire(blocking=False)
    background(lock.release).result(120)
    with lock:
        assert lock.held


def check_hung_renewal():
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
        expect_error(roost.LockLost, lock.check)


@without_probes
def check_overlapping_renewals():
    """Checks that the first attempt can succeed in a slow cluster, and the last past a bad node."""
    for answered in (0, 3):
        with socket.create_server(("127.0.0.1", 0)) as listener, contextlib.ExitStack() as stack:
            lock = client_of(listener).lock("a", ttl=1)
            renewal = background(lock._renew, 120)
            connections = [stack.enter_context(listener.accept()[0]) for _ in range(4)]
            assert all(connection.recv(4096).startswith(b"PUT") for connection in connections)
            received_at = roost._transport.now()
            connections[answered].sendall(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n{}")
            assert renewal.result(120) <= received_at, "the TTL must count from the request"


def check_renewal_without_threads():
    lock = scripted(mock.Mock(return_value={})).lock("a")
    with mock.patch("threading.Thread.start", side_effect=RuntimeError):
        assert lock._renew(120)


def check_resolver():
    """Checks that the last result outlasts a failed or hung lookup, but not a changed address."""
    answers = queue.Queue()

    def look_up(*_, **__):
        if not (addresses := answers.get()):
            raise socket.gaierror("the name server is down")
        return [(0, 0, 0, "", (address, 0)) for address in addresses]

    resolver = roost._resolver.Resolver("node")
    with mock.patch("socket.getaddrinfo", look_up):
        expect_error(socket.timeout, lambda: resolver.addresses(0))
        for answer in (["10.0.0.1"], []):
            answers.put(answer)
            assert [resolver.addresses(120) for _ in range(3)] == [["10.0.0.1"]] * 3
        answers.put(["10.0.0.2"])
        wait_until(lambda: resolver.addresses(120) == ["10.0.0.2"], "the new address")


def run_forked(function):
    child = multiprocessing.get_context("fork").Process(target=function, daemon=True)
    child.start()
    return child


def check_forked_holder():
    attempt = mock.Mock(return_value={"fence": "1"})

    def release():
        assert not lock.held and lock.lost.is_set()
        lock.release()
        assert attempt.call_count == 1, "the child released its parent's lock"

    with scripted(attempt).lock("a", ttl=3600) as lock:
        (child := run_forked(release)).join()
        assert child.exitcode == 0


@without_probes
def check_connections():
    """Checks that a connection is reused, but not after a fork or an interrupted request."""

    def respond(connection):
        connection.settimeout(120)
        assert connection.recv(4096).startswith(b"DELETE")
        connection.sendall(b'HTTP/1.1 200 OK\r\nContent-Length: 18\r\n\r\n{"deletedCount":1}')
        return connection

    try:
        listener = socket.create_server(("::1", 0), family=socket.AF_INET6)
    except OSError:
        print("skipping IPv6: the host has no such loopback address")
        listener = socket.create_server(("127.0.0.1", 0))
    client = client_of(listener)
    calls = background(lambda: client.delete("a") and client.delete("a"))
    with listener, respond(respond(listener.accept()[0])):
        assert calls.result(120)
        child = run_forked(lambda: client.delete("a"))
        with respond(listener.accept()[0]):
            child.join()
        with mock.patch("http.client.HTTPResponse.begin", side_effect=KeyboardInterrupt):
            expect_error(KeyboardInterrupt, lambda: client.delete("a"))
        call = background(client.delete, "a")
        with respond(listener.accept()[0]):
            assert call.result(120)


@without_probes
def check_unavailable_node_behind_balancer():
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
def check_watch_resumes_mid_revision():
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
        with concurrent.futures.ThreadPoolExecutor(1) as pool:
            keys = pool.submit(lambda: [next(watch).key, next(watch).key])
            for body in bodies:
                with listener.accept()[0] as connection:
                    request = connection.recv(4096)
                    connection.sendall(b"HTTP/1.1 200 OK\r\nConnection: close\r\n\r\n" + body)
            assert keys.result() == [b"a", b"b"] and b"startRevision=5" in request


def run():
    for name, check in list(globals().items()):
        if name.startswith("check_"):
            check()
