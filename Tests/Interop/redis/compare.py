#!/usr/bin/env python3
"""Sends the same random commands to Redis 7.0 and to a Roost cluster and compares the replies.

A seed always produces the same commands, except for absolute expiration times.
differential/differences.py defines the tolerated differences.
"""

import argparse
import contextlib
import itertools
import random
import sys
from pathlib import Path
from typing import NamedTuple

sys.dont_write_bytecode = True
sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "support"))

from differential import conditions, differences
from differential.comparison import Comparison
from differential.races import run_races
from differential.workload import DATABASES, Round
from node_processes import BIN, ROOT, STABLE_LEADER, RedisServer, RoostCluster
from resp import Connection


class Servers(NamedTuple):
    redis_port: int
    follower_port: int
    other_port: int
    # The ordinary user's name and password on both servers, or `None` if auth is disabled.
    login: list
    supported_commands: set


def parse_options():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--commands", type=int, default=10_000, help="minimum number of commands")
    parser.add_argument(
        "--seed", type=int, default=random.randrange(1 << 32), help="default: a random seed"
    )
    parser.add_argument("--round", type=int, help="run only this round of the seed")
    parser.add_argument("--auth", action="store_true", help="run as a user with two databases")
    parser.add_argument(
        "--keep-going",
        action="store_true",
        help="report every kind of mismatch instead of stopping at the first",
    )
    parser.add_argument(
        "--bin", type=Path, default=BIN, help="directory that contains kvd and kvctl"
    )
    parser.add_argument("--redis", default="redis-server", help="path of the Redis server")
    parser.add_argument("--new-redis", help="path of Redis 8.8, for DELEX and IFEQ")
    parser.add_argument("--valkey", help="path of Valkey 9, for DELIFEQ")
    return parser.parse_args()


def enable_auth(nodes, redis):
    rules = [f"write redis/{name}/" for name in (*DATABASES, "channels")]
    token = nodes.add_user("app", *rules)
    nodes.enable_auth()
    redis.call("ACL", "SETUSER", "app", "on", f">{token}", "~*", "&*", "+@all", "-flushall")
    redis.call("ACL", "SETUSER", "default", "off")
    return ["app", token]


@contextlib.contextmanager
def start_servers(options):
    # A high timer frequency makes blocking commands time out promptly.
    with (
        RoostCluster(3, STABLE_LEADER, options.bin) as nodes,
        RedisServer(["--hz", "100"], options.redis) as redis,
    ):
        leader = nodes.leader()
        names = Connection(nodes.ports[leader]).call("COMMAND", "LIST")
        assert b" addr=127.0.0.1:" in Connection(nodes.ports[leader]).call("CLIENT", "LIST")
        supported = {name.value.decode().upper() for name in names}
        login = enable_auth(nodes, Connection(redis.port)) if options.auth else None
        yield Servers(redis.port, nodes.ports[leader - 1], nodes.ports[leader], login, supported)


def run_rounds(comparison, servers, options):
    for number in itertools.count(1) if options.round is None else [options.round]:
        comparison.begin_round(number)
        try:
            Round(comparison, servers, random.Random(f"{options.seed}/{number}")).run()
            run_races(comparison, servers, random.Random(f"{options.seed}/{number}/races"))
        except OSError as error:
            recent = "\n  ".join(str(command)[:200] for command in list(comparison.history)[-40:])
            print(f"FAILED in round {number}: {error!r} after\n  {recent}")
            raise
        if number % 20 == 0:
            print(
                f"{comparison.counts.total()} commands, {len(comparison.mismatches)} mismatches",
                flush=True,
            )
        if comparison.counts.total() >= options.commands:
            return
        if comparison.mismatches and not options.keep_going:
            return


def main():
    options = parse_options()
    page = (ROOT / "Docs/reference/REDIS.md").read_text()
    undocumented = [name for name in differences.RULES if f"`{name}`" not in page]
    if undocumented:
        sys.exit(f"REDIS.md doesn't list these differences: {', '.join(undocumented)}")
    flags = f"--seed {options.seed}" + " --auth" * options.auth
    print(f"comparing with Redis: {flags}", flush=True)
    comparison = Comparison()
    with start_servers(options) as servers:
        run_rounds(comparison, servers, options)
        newer = {
            "DELEX": (options.new_redis, conditions.REDIS),
            "DELIFEQ": (options.valkey, conditions.VALKEY),
        }
        for name, (program, commands) in newer.items():
            if not program:
                print(f"not comparing {name}, which needs a newer server")
                servers.supported_commands.remove(name)
                continue
            with RedisServer(program=program) as server:
                conditions.run_conditions(comparison, servers, server.port, commands)
    tolerated = ", ".join(f"{name} {count}" for name, count in sorted(comparison.tolerated.items()))
    print(f"documented differences: {tolerated or 'none'}")
    if comparison.mismatches:
        sys.exit(f"to reproduce: {sys.argv[0]} {flags} --round ROUND")
    missing = servers.supported_commands - set(comparison.counts)
    if missing and options.round is None:
        sys.exit(f"these supported commands were never sent: {' '.join(sorted(missing))}")
    print(
        f"redis/compare.py: {comparison.counts.total()} commands matched, including "
        f"{comparison.error_count} errors, and {comparison.race_count} races had a serial order"
    )


if __name__ == "__main__":
    main()
