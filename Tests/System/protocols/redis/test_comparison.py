"""Sends the same random commands to Redis 7.0 and to Roost, and compares the replies.

A seed always produces the same commands, except for absolute expiration times.
differential/differences.py defines the tolerated differences.
"""

import contextlib
import itertools
import random

import pytest

from support.node_processes import ROOT, RedisServer
from support.prerequisites import require_installed

from .differential import conditions, differences
from .differential.comparison import Comparison
from .differential.races import run_races
from .differential.servers import prepare_servers
from .differential.workload import Round

# The commands that Redis 7.0 lacks, each with an installed server that has it, and its cases.
NEWER_COMMANDS = {
    "DELEX": ("redis-new", "redis-server", conditions.REDIS),
    "DELIFEQ": ("valkey", "valkey-server", conditions.VALKEY),
}

needs_redis = pytest.mark.requires("redis-server")
without_auth = pytest.mark.setups("plain", "single")


def run_round(comparison, servers, seed, number):
    comparison.begin_round(number)
    try:
        Round(comparison, servers, random.Random(f"{seed}/{number}")).run()
        run_races(comparison, servers, random.Random(f"{seed}/{number}/races"))
    except OSError as error:
        recent = "\n  ".join(str(command)[:200] for command in list(comparison.history)[-40:])
        error.add_note(f"in round {number}, after\n  {recent}")
        raise
    assert not comparison.mismatches, f"add --redis-round {number} to repeat only this round"


def supported_commands(nodes):
    with contextlib.closing(nodes.direct_access(nodes.leader()).redis()) as client:
        # The replies of the two servers to CLIENT LIST can't be compared.
        assert b" addr=127.0.0.1:" in client.call("CLIENT", "LIST")
        return {name.value.decode().upper() for name in client.call("COMMAND", "LIST")}


@pytest.fixture
def compare(nodes, cleanup, pytestconfig):
    """A function that sends at least `command_count` commands, or the round in --redis-round."""

    def compare(seed, command_count, uses_auth):
        # A high timer frequency makes blocking commands time out promptly.
        redis = cleanup.enter_context(RedisServer(["--hz", "100"]))
        supported = supported_commands(nodes)
        comparison, servers = Comparison(), prepare_servers(nodes, redis, uses_auth)
        if number := pytestconfig.getoption("redis_round"):
            return run_round(comparison, servers, seed, number)
        for number in itertools.count(1):
            run_round(comparison, servers, seed, number)
            if comparison.counts.total() >= command_count:
                break
        print(f"documented differences: {dict(sorted(comparison.tolerated.items()))}")
        print(
            f"{comparison.counts.total()} commands matched, including {comparison.error_count} "
            f"errors, and {comparison.race_count} races had a serial order"
        )
        assert NEWER_COMMANDS.keys() <= supported
        never_sent = supported - comparison.counts.keys() - NEWER_COMMANDS.keys()
        assert not never_sent

    return compare


def compare_conditions(nodes, name, uses_auth):
    directory, program, commands = NEWER_COMMANDS[name]
    with RedisServer(program=require_installed(directory) / "bin" / program) as redis:
        comparison = Comparison()
        conditions.run_conditions(comparison, prepare_servers(nodes, redis, uses_auth), commands)
    assert not comparison.mismatches
    assert name in comparison.counts


def test_reference_lists_tolerated_differences_from_redis():
    page = (ROOT / "Docs/reference/REDIS.md").read_text()
    assert [name for name in differences.RULES if f"`{name}`" not in page] == []


@needs_redis
def test_matches_redis_with_auth(compare, choose_seed):
    compare(choose_seed(1), 15_000, uses_auth=True)


@pytest.mark.nightly
@needs_redis
@without_auth
def test_matches_redis_in_long_run_without_auth(compare, choose_seed, pytestconfig):
    seed = choose_seed(options=["--redis-commands"])
    compare(seed, pytestconfig.getoption("redis_commands"), uses_auth=False)


@pytest.mark.nightly
@needs_redis
def test_matches_redis_in_long_run_with_auth(compare, choose_seed, pytestconfig):
    seed = choose_seed(options=["--redis-commands"])
    compare(seed, pytestconfig.getoption("redis_commands"), uses_auth=True)


@pytest.mark.nightly
@without_auth
@pytest.mark.parametrize("name", NEWER_COMMANDS)
def test_conditional_commands_match_newer_server_without_auth(nodes, name):
    compare_conditions(nodes, name, uses_auth=False)


@pytest.mark.nightly
@pytest.mark.parametrize("name", NEWER_COMMANDS)
def test_conditional_commands_match_newer_server_with_auth(nodes, name):
    compare_conditions(nodes, name, uses_auth=True)
