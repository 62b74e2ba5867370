"""Tests Redis blocking pops, with disconnects, failover, and revoked permissions."""

import dataclasses

import pytest

from support.node_processes import wait_until


class Clients:
    """Connects to particular nodes, as a user who can access only database 0."""

    def __init__(self, nodes):
        self.nodes = nodes
        self.user = nodes.user_access("limited", "write redis/0/", "write redis/channels/")

    def connect(self, index):
        endpoint = self.nodes.endpoints[index % len(self.nodes.endpoints)]
        return dataclasses.replace(self.user, endpoints=(endpoint,)).redis()

    def block(self, index, key):
        """Returns a client that has found `key` empty and is waiting for it."""
        client = self.connect(index)
        client.send([["PING"], ["BLPOP", key, 0]])
        assert client.read().value == b"PONG"
        return client


@pytest.fixture
def clients(nodes):
    return Clients(nodes)


def values(replies):
    return [reply.value for reply in replies]


def test_blocking_pops_deliver_each_element_once(clients, pool):
    def consume(index):
        client, elements = clients.connect(index), []
        while True:
            # Some consumers time out constantly, so that timeouts race with pushes.
            reply = client.call("BLPOP", "jobs", 0.005 if index % 2 else 0)
            if reply and reply[1].value == b"stop":
                return elements
            elements += [int(reply[1].value)] if reply else []

    results = pool.map(consume, range(6), timeout=300)
    producers = [clients.connect(index) for index in range(3)]
    for number in range(100):
        producers[number % 3].call("RPUSH", "jobs", number)
    producers[0].call("RPUSH", "jobs", *["stop"] * 6)
    assert sorted(sum(results, [])) == list(range(100))


def test_blocking_pop_takes_nothing_after_client_disconnects(clients):
    # The subscriber count shows when the node has closed the connection.
    leaver, client = clients.connect(1), clients.connect(1)
    leaver.call("HELLO", 3)
    leaver.call("SUBSCRIBE", "presence")
    leaver.send([["PING"], ["BLPOP", "abandoned", 0]])
    leaver.read()
    assert client.call("PUBSUB", "NUMSUB", "presence")[1].value == b"1"
    leaver.close()
    wait_until(lambda: client.call("PUBSUB", "NUMSUB", "presence")[1].value == b"0", "the close")
    waiter = clients.block(2, "abandoned")
    client.call("RPUSH", "abandoned", "a", "b")
    assert values(waiter.read().value) == [b"abandoned", b"a"]
    assert client.call("LLEN", "abandoned") == b"1"


@pytest.mark.setups("plain", "production")
def test_blocking_pop_survives_leader_failure(nodes, clients):
    leader = nodes.leader()
    survivors = [index for index in range(3) if index != leader]
    waiters = [clients.block(index, "failover") for index in survivors]
    nodes.kill(leader)
    nodes.wait_until_ready()
    clients.connect(survivors[0]).call("RPUSH", "failover", "a", "b")
    assert sorted(waiter.read().value[1].value for waiter in waiters) == [b"a", b"b"]


def test_blocking_pop_stops_when_permission_is_lost(nodes, clients):
    waiters = [clients.block(index, "revoked") for index in range(3)]
    nodes.kvctl("user", "set", clients.user.user, "write redis/1/", "--yes")
    for waiter in waiters:
        assert waiter.read().value.startswith(b"NOPERM")
