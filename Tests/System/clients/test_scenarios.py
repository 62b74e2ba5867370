"""Runs the same scenarios against kvctl, the Python client, and the Swift client.

Each implements the common jobs separately. The TTLs are short, so this needs an idle machine.
incidentapp stands for a Swift application.

A scenario mostly waits. Its first test therefore starts it for every selected client at once, each
with a cluster of its own, and each test then waits for its own result.
"""

import contextlib
import itertools
import select
import socket
import subprocess
import sys
import time

import pytest
import roost
from roost._transport import Request

from support.node_processes import ROOT, spawn, wait_until
from support.prerequisites import require, require_file
from support.programs import PYTHON_ENVIRONMENT
from support.setups import SetupCluster

from .python.helpers import (
    KVD_FLAGS,
    background,
    connect,
    direct,
    hiding_settings,
    restart_without_data,
)

SWIFT_PROGRAM = ROOT / ".build/debug/incidentapp"
TTL = 3
# Each program has one argument. `hold` and `register` run until their input ends.
SHELL = {
    "put": "kvctl put $0 value",
    "hold": f"kvctl lock $0 --ttl {TTL}s -- sh -c 'echo $ROOST_FENCE; cat'",
    "register": f"kvctl put $0/instance up --ttl {TTL}s -- sh -c 'echo ready; cat'",
    "follow": "kvctl watch $0/key -- sh -c 'cat; echo'",
}
PYTHON = {
    "put": "client.put(name, 'value')",
    "hold": f"with client.lock(name, ttl={TTL}) as lock: print(lock.fence); sys.stdin.read()",
    "register": f"with client.register(name + '/instance', 'up', ttl={TTL}): "
    "print('ready'); sys.stdin.read()",
    "follow": "for keys in client.mirror(name).updates(): "
    "print(keys[name + '/key'].value.decode())",
}
PRELUDE = "import roost, sys; client = roost.Client(); name = sys.argv[1]\n"
COMMANDS = {
    "kvctl": lambda job: ["sh", "-c", f"exec {SHELL[job]}"],
    "python": lambda job: [sys.executable, "-Buc", PRELUDE + PYTHON[job]],
    "swift": lambda job: ["stdbuf", "-oL", SWIFT_PROGRAM, "job", job],
}


class Nodes(SetupCluster):
    def __init__(self, setup, kind):
        super().__init__(setup, KVD_FLAGS, autostart=False)
        self.kind = kind

    def log_tails(self):
        return [(f"{self.kind}: {title}", text) for title, text in super().log_tails()]


class Site(contextlib.ExitStack):
    """A cluster, and the programs that an ordinary user runs with one kind of client.

    The programs bypass the setup's load balancer, whose health checks would hide the faults.
    """

    def __init__(self, setup, kind):
        super().__init__()
        self.kind = kind
        self.nodes = self.enter_context(Nodes(setup, kind))

    def run(self, scenario):
        self.nodes.start_all()
        access = self.nodes.access()
        if access.user:
            access = self.nodes.user_access("limited", "write app/", "lock app/")
        access = direct(access, self.nodes, 0, 1, 2)
        self.client = self.enter_context(connect(access))
        self.environment = access.environment | PYTHON_ENVIRONMENT | {"ROOST_TIMEOUT": "5s"}
        scenario(self)

    def start(self, job, name, indexes=range(3), endpoints=None):
        endpoints = endpoints or ",".join(self.nodes.endpoints[index] for index in indexes)
        program = spawn(
            [*COMMANDS[self.kind](job), name],
            env={**self.environment, "ROOST_ENDPOINTS": endpoints},
            text=True,
            **dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE),
        )
        self.callback(program.wait)
        self.callback(program.stdin.close)
        self.callback(program.kill)
        return program

    def queue(self, name):
        """Returns the sessions that wait for a lock, in order."""
        lock = self.client._transport.request(Request("GET", f"/v1/locks/{name}")).body
        return [waiter["session"] for waiter in lock["waiters"]]

    def applied_index(self, index):
        return int(self.nodes.call(index, "maintenance/status")["raftAppliedIndex"])

    def await_registration(self, name):
        wait_until(lambda: self.client.list(name).entries, f"{self.kind} to register", 30)


class Balancer(contextlib.AbstractContextManager):
    """One address that relays new connections to `backends` in turn, and keeps the open ones."""

    def __init__(self, backend):
        self.backends = itertools.repeat(backend)
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.address = f"127.0.0.1:{self.listener.getsockname()[1]}"
        background(self.serve)

    def __exit__(self, *_):
        with self.listener:
            # This ends a blocked `accept`.
            self.listener.shutdown(socket.SHUT_RDWR)

    def serve(self):
        while True:
            background(self.relay, self.listener.accept()[0])

    def relay(self, client):
        with client, socket.create_connection(tuple(next(self.backends).split(":"))) as node:
            while data := (source := select.select([client, node], [], [])[0][0]).recv(1 << 16):
                (node if source is client else client).sendall(data)


def read_line(program):
    line = background(program.stdout.readline).result(60)
    assert line, program.communicate(timeout=60)
    return line.strip()


def check_registration(site):
    """Checks that a service stays listed after a deletion, and after a second copy has exited."""
    service = site.start("register", "app/web")
    assert read_line(service) == "ready"
    site.client.transaction(then=[roost.Op.delete_prefix("app/web")])
    site.await_registration("app/web")
    site.start("register", "app/web").communicate(timeout=60)
    site.await_registration("app/web")
    service.communicate(timeout=60)
    assert not site.client.list("app/web").entries


def check_lock_order(site):
    """Checks that waiters keep their places while each follower in turn is frozen."""
    leader = site.nodes.leader()
    holder = site.start("hold", "app/order", [leader])
    read_line(holder)
    waiters = []
    for indexes in ([leader - 1, leader - 2], range(3), [leader]):
        waiters.append(site.start("hold", "app/order", indexes))
        wait_until(lambda: len(site.queue("app/order")) == len(waiters), "the waiter")
    queue = site.queue("app/order")
    for follower in (leader + 1) % 3, (leader + 2) % 3:
        with site.nodes.freezing(follower):
            time.sleep(2 * TTL)
        site.nodes.wait_until_ready()
    assert site.queue("app/order") == queue
    for previous, waiter in zip([holder, *waiters], waiters):
        previous.stdin.close()
        read_line(waiter)


@contextlib.contextmanager
def slowing(nodes, index):
    nodes.fault_file(index).write_text("disk 1500\n")
    yield
    nodes.fault_file(index).write_text("")


def check_one_address(site):
    """Checks that programs behind a load balancer leave a member that is cut off or slow."""
    for fault in "cut", "slow":
        name, leader = f"app/{fault}", site.nodes.leader()
        victim = (leader + 1) % 3
        balancer = site.enter_context(Balancer(site.nodes.endpoints[victim]))
        site.client.put(f"{name}/key", "before")
        follower = site.start("follow", name, endpoints=balancer.address)
        service = site.start("register", f"app/on-{fault}", endpoints=balancer.address)
        assert (read_line(follower), read_line(service)) == ("before", "ready")
        # A mirror opens its stream after it has listed the keys.
        site.client.put(f"{name}/key", "watching")
        wait_until(lambda: read_line(follower) == "watching", "the stream")
        # Without health checks, every other connection still reaches a slow member.
        indexes = [leader, victim] if fault == "slow" else [leader]
        balancer.backends = itertools.cycle([site.nodes.endpoints[index] for index in indexes])
        with site.nodes.partitioning(victim) if fault == "cut" else slowing(site.nodes, victim):
            time.sleep(1)
            # The slow member keeps applying these entries, but falls far behind.
            for _ in range(120 if fault == "slow" else 0):
                site.client.put("app/filler", bytes(1_000_000))
            site.client.put(f"{name}/key", "after")
            index = site.applied_index(leader)
            wait_until(lambda: read_line(follower) == "after", "the change", 15)
            assert site.applied_index(victim) < index, f"{site.kind} waited for the {fault} member"
            time.sleep(TTL)
            site.await_registration(f"app/on-{fault}")
        site.nodes.wait_until_ready()


def check_restore(site):
    """Checks that a standby, a service, and a follower of a key outlast nodes without data."""
    site.client.put("app/config/key", "before")
    site.nodes.kvctl("backup", "create", "backup.roost")
    read_line(site.start("hold", "app/standby"))
    standby = site.start("hold", "app/standby")
    wait_until(lambda: site.queue("app/standby"), "the standby")
    assert read_line(site.start("register", "app/api")) == "ready"
    follower = site.start("follow", "app/config")
    assert read_line(follower) == "before"
    restart_without_data(site.nodes)
    time.sleep(TTL)
    site.nodes.kvctl("init", "--restore", "backup.roost")
    assert read_line(standby).isdigit()
    site.await_registration("app/api")
    site.client.put("app/config/key", "after")
    wait_until(lambda: read_line(follower) == "after", "the change")


def check_lost_majority(site):
    """Checks that a failed write has the node's reason and a definite outcome."""
    site.client.put("app/config/key", "before")
    follower = site.start("follow", "app/config")
    read_line(follower)
    leader = site.nodes.leader()
    for index in leader, (leader + 1) % 3:
        site.nodes.kill(index)
    time.sleep(TTL)
    text = "".join(site.start("put", "app/key").communicate(timeout=60))
    assert "majority" in text and "may have" not in text, text
    if site.kind == "kvctl":
        assert "the watch is stale" in background(follower.stderr.readline).result(60)


SCENARIOS = {
    "registration": check_registration,
    "lock_order": check_lock_order,
    "restore": check_restore,
    "one_address": check_one_address,
    "lost_majority": check_lost_majority,
}


@pytest.fixture(scope="module")
def runs(tmp_path_factory):
    """The sites and results of the tests that have been started and haven't ended."""
    runs = {}
    # The sites' own clients run in this process, and must not see the caller's settings.
    with hiding_settings(tmp_path_factory.mktemp("home")):
        yield runs
    for site, _ in runs.values():
        site.close()


def peers(test):
    """Returns a test and the selected ones that follow it and differ only in their client."""
    # With xdist, they may belong to other workers.
    if hasattr(test.config, "workerinput"):
        return [test]

    def is_peer(item):
        return item.parent is test.parent and all(
            item.callspec.params[name] == test.callspec.params[name]
            for name in ("setup", "scenario")
        )

    items = test.session.items
    return list(itertools.takewhile(is_peer, items[items.index(test) :]))


@pytest.fixture
def result(request, runs, setup, scenario, client):
    """The future of the scenario's run with the test's client."""
    if setup.is_production:
        require("haproxy")
    if client == "swift":
        require_file(SWIFT_PROGRAM, "run ROOST_EXTENDED_TESTS=1 swift build --build-tests")
    for test in peers(request.node):
        kind = test.callspec.params["client"]
        if test not in runs and (kind != "swift" or SWIFT_PROGRAM.exists()):
            site = Site(setup, kind)
            runs[test] = site, background(site.run, SCENARIOS[scenario])
    site, future = runs.pop(request.node)
    with site:
        yield future


@pytest.mark.timed
@pytest.mark.setups("production", "plain")
@pytest.mark.parametrize("client", COMMANDS)
@pytest.mark.parametrize("scenario", SCENARIOS)
def test_scenario(result):
    result.result()
