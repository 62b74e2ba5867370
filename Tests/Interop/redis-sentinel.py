#!/usr/bin/env python3
"""Checks that redis-py's locks stay exclusive while each node is killed in turn.

The clients find the cluster through Sentinel discovery, as a user who may write only one prefix.
Requires the PyPI package `redis`.
"""

import argparse
import concurrent.futures
import contextlib
import sys
import threading
import time
import uuid
from pathlib import Path

sys.dont_write_bytecode = True

import redis
from node_processes import BIN, RoostCluster, wait_until

# Long enough that no lock expires during the test, so every loss of a lock is a failure.
LOCK_SECONDS = 3600
UNAVAILABLE = (redis.ConnectionError, redis.TimeoutError)


def retry(operation):
    """Repeats an operation until a node answers it, and returns its result."""
    deadline = time.monotonic() + 120
    while True:
        try:
            return operation()
        except (*UNAVAILABLE, redis.ResponseError) as error:
            is_transient = isinstance(error, UNAVAILABLE) or any(
                text in str(error) for text in ("outcome unknown", "quorum", "not in contact"))
            if not is_transient or time.monotonic() > deadline:
                raise
            time.sleep(0.05)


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
        return redis.Sentinel(self.addresses, min_other_sentinels=2, sentinel_kwargs=options,
                              **options)

    def leader(self):
        return self.addresses.index(retry(lambda: self.sentinel(2).discover_master("roost")))

    def contend(self, worker):
        """Acquires, extends, and releases the contended lock until the test ends."""
        client = self.sentinel(2 + worker % 2).master_for("roost")
        while not self.is_done.is_set():
            lock, token = client.lock("locks:contended", LOCK_SECONDS), uuid.uuid4().hex.encode()
            # If a reply is lost, the repeated attempt fails although the first one succeeded.
            if not (retry(lambda: lock.acquire(blocking=False, token=token))
                    or retry(lambda: client.get(lock.name)) == token):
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
            finally:
                self.is_done.set()
            for worker in workers:
                worker.result()
        print(f"redis-sentinel.py: {sum(self.acquisitions)} exclusive acquisitions while 3 nodes "
              f"were killed, {leader_kills} of them as the leader")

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
    parser.add_argument("--bin", type=Path, default=BIN,
                        help="directory that contains kvd and kvctl")
    with RoostCluster(3, ["--no-busy-poll"], parser.parse_args().bin) as nodes:
        test = Test(nodes)
        test.run()
        test.check_minority()


if __name__ == "__main__":
    main()
