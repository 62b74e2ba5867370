"""Tests a cluster with redis-cli and redis-benchmark, including leader failover."""

import dataclasses
import re
import time
from concurrent.futures import as_completed

import pytest

from support.node_processes import wait_until

from ..helpers import assert_matches, in_background, kill_as_leader, output_of

pytestmark = pytest.mark.requires("redis-cli")

RELEASE = (
    'if redis.call("get",KEYS[1]) == ARGV[1] then return redis.call("del",KEYS[1]) '
    "else return 0 end"
)


def connection_flags(access):
    host, port = access.address
    flags = ["-h", host, "-p", port]
    if access.ca:
        flags += ["--tls", "--cacert", access.ca]
    if access.token:
        flags += ["--user", access.user, "-a", access.token]
    return flags


class RedisCLI:
    """Runs redis-cli, whose exit status is 0 even if the reply is an error."""

    def __init__(self, access):
        self.command = ["redis-cli", "--no-auth-warning", *connection_flags(access)]

    def __call__(self, *arguments, **options):
        return output_of(*self.command, *arguments, **options)


def test_redis_cli_uses_keys_scripts_and_transactions(nodes):
    first, second, third = (RedisCLI(nodes.access(index)) for index in range(3))
    assert first("set", "greeting", "hello") == "OK"
    assert second("get", "greeting") == "hello"
    assert second("-3", "get", "greeting") == "hello"

    assert second("set", "deploy", "me", "nx", "px", 3_600_000) == "OK"
    assert second("set", "deploy", "you", "nx", "px", 3_600_000) == ""
    assert third("eval", RELEASE, 1, "deploy", "you") == "0"
    assert third("eval", RELEASE, 1, "deploy", "me") == "1"

    assert third("set", "short", "x", "px", 150) == "OK"
    wait_until(lambda: third("exists", "short") == "0", "the key to expire")
    assert third("get", "short") == ""

    # WAIT counts the followers in a majority.
    assert third("wait", 1, 0) == str(len(nodes.endpoints) // 2)
    assert_matches(third("xadd", "stream", "x"), "ERR unknown command*")

    transaction = "multi\nincr visits\nexpire visits 600\nttl visits\nexec\n"
    assert third(input=transaction) == "OK\nQUEUED\nQUEUED\nQUEUED\n1\n1\n600"
    assert_matches(third("ttl", "visits"), "[456][0-9][0-9]")


def test_redis_cli_subscriber_receives_published_message(nodes, tmp_path):
    last, messages = len(nodes.endpoints) - 1, tmp_path / "messages"
    publisher, subscriber = (RedisCLI(nodes.direct_access(index)) for index in (0, last))
    with in_background([*subscriber.command, "subscribe", "news"], messages):
        wait_until(lambda: "subscribe" in messages.read_text(), "the subscription")
        # The count covers only the publisher's node.
        assert publisher("publish", "news", "hello") == ("1" if last == 0 else "0")
        wait_until(lambda: "hello" in messages.read_text(), "the message")
    assert_matches(messages.read_text(), "*message*news*hello*")


@pytest.mark.requires("redis-benchmark")
def test_redis_benchmark_completes(access):
    options = "-t ping,set,get,incr,mset -n 2000 -c 10 -P 4 -q".split()
    output = output_of("redis-benchmark", *connection_flags(access), *options)
    assert output.count("requests per second") >= 5, output


@pytest.mark.setups("plain", "production")
def test_redis_cli_keeps_lock_on_follower_during_failover(nodes, pool):
    """Workers increment a counter under a lock. None may lose the lock, and no command may fail."""
    leader = nodes.leader()
    # Connect to a single node, whose clients must not be affected when other nodes fail.
    redis = RedisCLI(nodes.direct_access((leader + 1) % 3))

    def work(token):
        for _ in range(10):
            deadline = time.monotonic() + 300
            while redis("set", "ledger", token, "nx", "px", 3_600_000) != "OK":
                assert time.monotonic() < deadline, "timed out waiting for the lock"
                time.sleep(0.01)
            # This read-modify-write loses updates unless the lock is exclusive.
            assert redis("set", "count", int(redis("get", "count")) + 1) == "OK"
            assert redis("eval", RELEASE, 1, "ledger", token) == "1"

    assert redis("set", "count", 0) == "OK"
    workers = [pool.submit(work, token) for token in "abc"]
    wait_until(lambda: re.fullmatch("[1-9][0-9]*", redis("get", "count")), "an increment")
    kill_as_leader(nodes, leader)
    for worker in as_completed(workers, timeout=300):
        worker.result()
    assert redis("get", "count") == "30"


def test_redis_cli_sends_token_as_password(nodes):
    worker = nodes.user_access("worker", "write redis/0/jobs/")
    redis = RedisCLI(dataclasses.replace(worker, user=None, token_file=None))
    assert "NOAUTH" in redis("get", "jobs/1")
    assert "WRONGPASS" in redis("-a", "wrong", "get", "jobs/1")
    assert redis("-a", worker.token, "set", "jobs/1", "sent") == "OK"
    assert "NOPERM" in redis("-a", worker.token, "set", "other/1", "sent")
