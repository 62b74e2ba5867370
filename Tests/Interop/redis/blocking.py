#!/usr/bin/env python3
"""Tests Redis blocking pops on three nodes, with disconnects, failover, and revoked permissions."""

import argparse
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

sys.dont_write_bytecode = True
sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "support"))

from node_processes import BIN, STABLE_LEADER, RoostCluster, wait_until
from resp import Connection


class Cluster:
    """A cluster with auth enabled and a user who can access only database 0."""

    def __init__(self, nodes):
        self.nodes = nodes
        self.token = nodes.add_user("app", "write redis/0/", "write redis/channels/")
        nodes.enable_auth()

    def connect(self, index):
        def log_in():
            client = Connection(self.nodes.ports[index])
            client.call("AUTH", "app", self.token)
            return client

        return wait_until(log_in, "a login", ignoring=[ConnectionRefusedError, RuntimeError])

    def block(self, index, key):
        """Returns a client that has found `key` empty and is waiting for it."""
        client = self.connect(index)
        client.send([["PING"], ["BLPOP", key, 0]])
        assert client.read().value == b"PONG"
        return client


def values(replies):
    return [reply.value for reply in replies]


def delivers_each_element_once(cluster):
    def consume(index):
        client, elements = cluster.connect(index % 3), []
        while True:
            # Some consumers time out constantly, so that timeouts race with pushes.
            reply = client.call("BLPOP", "jobs", 0.005 if index % 2 else 0)
            if reply and reply[1].value == b"stop":
                return elements
            elements += [int(reply[1].value)] if reply else []

    with ThreadPoolExecutor(6) as pool:
        results = pool.map(consume, range(6))
        producers = [cluster.connect(index) for index in range(3)]
        for number in range(100):
            producers[number % 3].call("RPUSH", "jobs", number)
        producers[0].call("RPUSH", "jobs", *["stop"] * 6)
        assert sorted(sum(results, [])) == list(range(100))


def disconnected_client_takes_nothing(cluster):
    # The subscriber count shows when the node has closed the connection.
    leaver, client = cluster.connect(1), cluster.connect(1)
    leaver.call("HELLO", 3)
    leaver.call("SUBSCRIBE", "presence")
    leaver.send([["PING"], ["BLPOP", "abandoned", 0]])
    leaver.read()
    assert client.call("PUBSUB", "NUMSUB", "presence")[1].value == b"1"
    leaver.close()
    wait_until(lambda: client.call("PUBSUB", "NUMSUB", "presence")[1].value == b"0", "the close")
    waiter = cluster.block(2, "abandoned")
    client.call("RPUSH", "abandoned", "a", "b")
    assert values(waiter.read().value) == [b"abandoned", b"a"]
    assert client.call("LLEN", "abandoned") == b"1"


def survives_leader_failure(cluster):
    leader = cluster.nodes.leader()
    survivors = [index for index in range(3) if index != leader]
    waiters = [cluster.block(index, "failover") for index in survivors]
    cluster.nodes.kill(leader)
    cluster.nodes.wait_until_ready()
    cluster.connect(survivors[0]).call("RPUSH", "failover", "a", "b")
    assert sorted(waiter.read().value[1].value for waiter in waiters) == [b"a", b"b"]
    cluster.nodes.start(leader)


def stops_when_permission_is_lost(cluster):
    waiters = [cluster.block(index, "revoked") for index in range(3)]
    cluster.nodes.kvctl("user", "set", "app", "write redis/1/", "--yes")
    for waiter in waiters:
        assert waiter.read().value.startswith(b"NOPERM")


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument(
        "--bin", type=Path, default=BIN, help="directory that contains kvd and kvctl"
    )
    with RoostCluster(3, STABLE_LEADER, parser.parse_args().bin) as nodes:
        cluster = Cluster(nodes)
        for test in (
            delivers_each_element_once,
            disconnected_client_takes_nothing,
            survives_leader_failure,
            stops_when_permission_is_lost,
        ):
            test(cluster)
            print(f"ok {test.__name__}", flush=True)


if __name__ == "__main__":
    main()
