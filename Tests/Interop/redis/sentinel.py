#!/usr/bin/env python3
"""Checks that redis-py's locks stay exclusive while nodes are killed or partitioned.

The clients find the cluster through Sentinel discovery, as a user who may write only one prefix.
Requires the PyPI package `redis`.
"""

import argparse
import concurrent.futures
import contextlib
import select
import socket
import sys
import threading
import time
import uuid
from pathlib import Path

sys.dont_write_bytecode = True
sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "support"))

import redis

from node_processes import BIN, RoostCluster, free_port, wait_until

# Long enough that no lock expires during the test, so every loss of a lock is a failure.
LOCK_SECONDS = 3600
UNAVAILABLE = (redis.ConnectionError, redis.TimeoutError)
# A node is busy while it catches up after a restart or a partition.
TRANSIENT_ERRORS = ("outcome unknown", "quorum", "not in contact", "node is busy")


def retry(operation):
    """Repeats an operation until a node answers it, and returns its result."""
    deadline = time.monotonic() + 120
    while True:
        try:
            return operation()
        except (*UNAVAILABLE, redis.ResponseError) as error:
            is_transient = isinstance(error, UNAVAILABLE) or any(
                text in str(error) for text in TRANSIENT_ERRORS
            )
            if not is_transient or time.monotonic() > deadline:
                raise
            time.sleep(0.05)


class PartitionableCluster(RoostCluster):
    """Three nodes behind proxies, which can drop one node's traffic with the other members.

    Clients use the same proxies and are never affected. This needs no privileges.
    """

    # The start of a native Hello, and the position of its sender's ID, which is 0 for a client.
    MAGIC, SENDER = b"\x89", slice(24, 32)

    def __init__(self, flags, bin_dir):
        super().__init__(3, flags, bin_dir)
        self.backends = [free_port() for _ in self.ports]
        self.isolated = None
        for index, port in enumerate(self.ports):
            listener = socket.create_server(("127.0.0.1", port))
            threading.Thread(target=self.accept, args=(listener, index), daemon=True).start()

    def command(self, index):
        return [*super().command(index), "--listen", f"127.0.0.1:{self.backends[index]}"]

    def accept(self, listener, index):
        while True:
            arguments = listener.accept()[0], index
            threading.Thread(target=self.relay, args=arguments, daemon=True).start()

    def relay(self, client, index):
        with (
            client,
            contextlib.suppress(OSError),
            socket.create_connection(("127.0.0.1", self.backends[index])) as server,
        ):
            members = ()
            if client.recv(1, socket.MSG_PEEK) == self.MAGIC:
                hello = client.recv(self.SENDER.stop, socket.MSG_WAITALL)
                server.sendall(hello)
                if sender := int.from_bytes(hello[self.SENDER], "little"):
                    members = index, sender - 1
            peers = {client: server, server: client}
            for end in peers:
                end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while True:
                for source in select.select(list(peers), [], [])[0]:
                    # Like TCP, deliver the data once the partition has healed.
                    while self.isolated in members:
                        time.sleep(0.05)
                    if not (data := source.recv(1 << 16)):
                        return
                    peers[source].sendall(data)


class Test:
    def __init__(self, nodes):
        self.nodes = nodes
        self.addresses = [("127.0.0.1", port) for port in nodes.ports]
        self.login = {"username": "app", "password": nodes.add_user("app", "write redis/0/locks:")}
        nodes.enable_auth()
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
        return was_leader

    def partition_leader(self, workers):
        """Cuts off the node that a lock's holder is connected to, which the client must leave."""
        # Without a timeout, only the node can make the client reconnect.
        client = self.sentinel(2).master_for("roost", socket_timeout=None)
        held = client.lock("locks:partitioned", LOCK_SECONDS)
        held.local.token = b"holder"
        retry(lambda: client.set(held.name, held.local.token, ex=LOCK_SECONDS))
        victim = self.addresses.index(client.connection_pool.master_address)
        bystander = socket.create_connection(self.addresses[victim], 120)
        replies = bystander.makefile("rb")
        bystander.sendall(f"AUTH {self.login['password']}\r\n".encode())
        assert replies.readline() == b"+OK\r\n"

        self.nodes.isolated = victim
        assert retry(held.reacquire)
        assert client.connection_pool.master_address != self.addresses[victim]
        self.await_progress(workers)
        with bystander, replies:
            bystander.sendall(f"GET {held.name}\r\n".encode())
            # This returns only once the node has closed the connection.
            assert replies.read().startswith(b"-CLUSTERDOWN")
        # A new client must get past the partitioned node, where it can't even log in.
        newcomer = self.sentinel(2)
        newcomer.sentinels.insert(0, newcomer.sentinels.pop(victim))
        assert retry(lambda: newcomer.discover_master("roost")) != self.addresses[victim]

        self.nodes.isolated = None
        healed = redis.Redis(*self.addresses[victim], **self.login)
        assert retry(lambda: healed.get(held.name)) == held.local.token

    def run(self):
        with concurrent.futures.ThreadPoolExecutor(len(self.acquisitions)) as pool:
            workers = [pool.submit(self.contend, index) for index in range(len(self.acquisitions))]
            try:
                self.await_progress(workers)
                remaining, leader_kills = {0, 1, 2}, 0
                while remaining:
                    leader = self.leader()
                    victim = leader if leader in remaining else min(remaining)
                    remaining.remove(victim)
                    leader_kills += self.kill_and_restart(victim, workers, 2 + len(remaining) % 2)
                self.partition_leader(workers)
            finally:
                self.is_done.set()
            for worker in workers:
                worker.result()
        print(
            f"redis/sentinel.py: {sum(self.acquisitions)} exclusive acquisitions while 3 nodes "
            f"were killed, {leader_kills} of them as the leader, and 1 was partitioned"
        )

    def check_minority(self):
        """Checks that a node without a quorum names no master, even if it was the leader."""
        leader = self.leader()
        survivor = redis.Redis(*self.addresses[leader], **self.login)
        assert survivor.ping()
        for index in {0, 1, 2} - {leader}:
            self.nodes.kill(index)
        assert not survivor.execute_command("SENTINEL MASTERS")


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument(
        "--bin", type=Path, default=BIN, help="directory that contains kvd and kvctl"
    )
    with PartitionableCluster(["--no-busy-poll"], parser.parse_args().bin) as nodes:
        test = Test(nodes)
        test.run()
        test.check_minority()


if __name__ == "__main__":
    main()
