"""Checks that redis-py's locks stay exclusive while nodes are killed or partitioned.

The clients find the cluster through Sentinel discovery, as a user who may write only one prefix.
Discovery returns the members' addresses, so it bypasses any load balancer.
"""

import concurrent.futures
import contextlib
import threading
import time
import uuid

import pytest

from support import resp
from support.node_processes import wait_until

with contextlib.suppress(ImportError):
    import redis

pytestmark = [
    pytest.mark.requires(modules=["redis"]),
    pytest.mark.setups("plain", "production"),
    pytest.mark.kvd_flags("--no-busy-poll"),
]

# Long enough that no lock expires during the test, so every loss of a lock is a failure.
LOCK_SECONDS = 3600
# A node is busy while it catches up after a restart or a partition.
TRANSIENT_ERRORS = ("outcome unknown", "quorum", "not in contact", "node is busy")


def retry(operation):
    """Repeats an operation until a node answers it, and returns its result."""
    unavailable = redis.ConnectionError, redis.TimeoutError
    deadline = time.monotonic() + 120
    while True:
        try:
            return operation()
        except (*unavailable, redis.ResponseError) as error:
            is_transient = isinstance(error, unavailable) or any(
                text in str(error) for text in TRANSIENT_ERRORS
            )
            if not is_transient or time.monotonic() > deadline:
                raise
            time.sleep(0.05)


class Clients:
    def __init__(self, nodes):
        self.nodes = nodes
        self.addresses = [("127.0.0.1", port) for port in nodes.ports]
        self.user = nodes.user_access("limited", "write redis/0/locks:")
        self.login = {"username": self.user.user, "password": self.user.token}
        if self.user.ca:
            self.login |= {"ssl": True, "ssl_ca_certs": str(self.user.ca)}
        self.critical_section = threading.Lock()
        self.is_done = threading.Event()
        self.acquisitions = [0] * 4

    def sentinel(self, protocol):
        options = {**self.login, "protocol": protocol, "socket_timeout": 30}
        return redis.Sentinel(
            self.addresses, min_other_sentinels=2, sentinel_kwargs=options, **options
        )

    def leader(self):
        return self.addresses.index(retry(lambda: self.sentinel(2).discover_master("roost")))

    def contend(self, worker):
        """Acquires, extends, and releases the contended lock until the test ends."""
        client = self.sentinel(2 + worker % 2).master_for("roost")
        while not self.is_done.is_set():
            lock, token = client.lock("locks:contended", LOCK_SECONDS), uuid.uuid4().hex.encode()
            # If a reply is lost, the repeated attempt fails although the first one succeeded.
            if not (
                retry(lambda: lock.acquire(blocking=False, token=token))
                or retry(lambda: client.get(lock.name)) == token
            ):
                time.sleep(0.02)
                continue
            lock.local.token = token
            assert self.critical_section.acquire(blocking=False), "the lock has two holders"
            assert retry(lambda: lock.extend(LOCK_SECONDS, replace_ttl=True))
            assert retry(lock.owned), "the holder lost its lock"
            self.critical_section.release()
            # Likewise, a repeated release finds that the lock is gone.
            with contextlib.suppress(redis.exceptions.LockNotOwnedError):
                retry(lambda: lock.do_release(token))
            self.acquisitions[worker] += 1

    def await_progress(self, workers):
        before = list(self.acquisitions)

        def has_progressed():
            for worker in workers:
                if worker.done():
                    worker.result()
            return all(now > then for now, then in zip(self.acquisitions, before))

        wait_until(has_progressed, "every client to acquire the lock")

    def kill_and_restart(self, victim, workers, protocol):
        client = self.sentinel(protocol).master_for("roost")
        held = client.lock("locks:held", LOCK_SECONDS)
        assert retry(lambda: held.acquire(blocking=False))
        observer = redis.Redis(*self.addresses[victim - 1], protocol=protocol, **self.login)
        events = observer.pubsub(ignore_subscribe_messages=True)
        events.subscribe("+switch-master")
        assert events.parse_response()[0] == b"subscribe"
        was_leader = self.leader() == victim

        self.nodes.kill(victim)
        assert retry(lambda: held.extend(LOCK_SECONDS))
        assert not retry(lambda: client.lock(held.name, LOCK_SECONDS).acquire(blocking=False))
        self.await_progress(workers)
        if was_leader:

            def announces_leader():
                event = events.get_message(timeout=0.1)
                host, port = self.addresses[self.leader()]
                return event and event["data"].decode().split()[3:] == [host, str(port)]

            wait_until(announces_leader, "+switch-master")
        events.close()
        held.release()

        self.nodes.start(victim)
        retry(lambda: redis.Redis(*self.addresses[victim], **self.login).get(held.name))

    def partition_leader(self, workers):
        """Cuts off the node that a lock's holder is connected to, which the client must leave."""
        # Without a timeout, only the node can make the client reconnect.
        client = self.sentinel(2).master_for("roost", socket_timeout=None)
        held = client.lock("locks:partitioned", LOCK_SECONDS)
        held.local.token = b"holder"
        retry(lambda: client.set(held.name, held.local.token, ex=LOCK_SECONDS))
        victim = self.addresses.index(client.connection_pool.master_address)
        bystander = resp.Connection(self.nodes.ports[victim], tls=self.user.tls)
        bystander.send([["AUTH", self.user.token]])
        assert bystander.read() == ("+", b"OK")

        with contextlib.closing(bystander), self.nodes.partitioning(victim):
            # A node reads its fault file every 20 ms, so it has done so once it answers this probe.
            time.sleep(0.05)
            self.nodes.direct_access(victim).request("GET", "/livez")
            assert retry(held.reacquire)
            assert client.connection_pool.master_address != self.addresses[victim]
            self.await_progress(workers)
            bystander.send([["GET", held.name]])
            # This returns only once the node has closed the connection.
            assert bystander.input.read().startswith(b"-CLUSTERDOWN")
            # A new client must get past the partitioned node, where it can't even log in.
            newcomer = self.sentinel(2)
            newcomer.sentinels.insert(0, newcomer.sentinels.pop(victim))
            assert retry(lambda: newcomer.discover_master("roost")) != self.addresses[victim]

        healed = redis.Redis(*self.addresses[victim], **self.login)
        assert retry(lambda: healed.get(held.name)) == held.local.token

    @contextlib.contextmanager
    def contending(self):
        """Runs the workers that compete for a lock, and yields their futures."""
        with concurrent.futures.ThreadPoolExecutor(len(self.acquisitions)) as pool:
            workers = [pool.submit(self.contend, index) for index in range(len(self.acquisitions))]
            try:
                self.await_progress(workers)
                yield workers
            finally:
                self.is_done.set()
            for worker in workers:
                worker.result()


def test_sentinel_locks_stay_exclusive_while_each_node_is_killed(nodes):
    clients = Clients(nodes)
    with clients.contending() as workers:
        remaining = {0, 1, 2}
        while remaining:
            leader = clients.leader()
            victim = leader if leader in remaining else min(remaining)
            remaining.remove(victim)
            clients.kill_and_restart(victim, workers, 2 + len(remaining) % 2)


def test_sentinel_locks_stay_exclusive_while_leader_is_partitioned(nodes):
    clients = Clients(nodes)
    with clients.contending() as workers:
        clients.partition_leader(workers)


def test_sentinel_names_no_master_on_leader_without_quorum(nodes):
    clients = Clients(nodes)
    leader = clients.leader()
    survivor = redis.Redis(*clients.addresses[leader], **clients.login)
    assert survivor.ping()
    for index in {0, 1, 2} - {leader}:
        nodes.kill(index)
    assert not survivor.execute_command("SENTINEL MASTERS")
