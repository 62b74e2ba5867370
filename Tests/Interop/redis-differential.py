#!/usr/bin/env python3
"""Sends the same random commands to Redis 7.0 and to a Roost cluster and compares the replies.

A seed always produces the same commands, except for absolute expiration times.
redis_differential/differences.py defines the tolerated differences.
"""

import argparse
import contextlib
import itertools
import random
import signal
import subprocess
import sys
from pathlib import Path
from typing import NamedTuple

sys.dont_write_bytecode = True

from node_processes import ROOT, Nodes, free_ports, wait_until
from redis_differential import differences
from redis_differential.comparison import Comparison
from redis_differential.resp import Connection
from redis_differential.workload import DATABASES, Round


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
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 32),
                        help="default: a random seed")
    parser.add_argument("--round", type=int, help="run only this round of the seed")
    parser.add_argument("--auth", action="store_true", help="run as a user with two databases")
    parser.add_argument("--keep-going", action="store_true",
                        help="report every kind of mismatch instead of stopping at the first")
    parser.add_argument("--bin", type=Path, default=ROOT / ".build/release",
                        help="directory that contains kvd and kvctl")
    parser.add_argument("--redis", default="redis-server", help="path of the Redis server")
    return parser.parse_args()


def try_connect(port):
    with contextlib.suppress(ConnectionRefusedError):
        return Connection(port)


def enable_auth(nodes, redis):
    rules = [f"write redis/{name}/" for name in (*DATABASES, "channels")]
    nodes.kvctl("user", "set", "app", *rules)
    token = nodes.kvctl("user", "token", "app").strip()
    nodes.kvctl("auth", "on")
    redis.call("ACL", "SETUSER", "app", "on", f">{token}", "~*", "&*", "+@all", "-flushall")
    redis.call("ACL", "SETUSER", "default", "off")
    return ["app", token]


@contextlib.contextmanager
def start_servers(options):
    with Nodes(options.bin, 3, flags=["--election-timeout", "1s", "--no-busy-poll"]) as nodes:
        [redis_port] = free_ports(1)
        # A high timer frequency makes blocking commands time out promptly.
        process = subprocess.Popen(
            [options.redis, "--bind", "127.0.0.1", "--port", str(redis_port), "--save", "",
             "--hz", "100", "--dir", nodes.home], stdout=subprocess.DEVNULL)
        try:
            redis = wait_until(lambda: try_connect(redis_port), "Redis to start")
            ports = [int(endpoint.split(":")[1]) for endpoint in nodes.endpoints]
            roost = [wait_until(lambda: try_connect(port), "a node to start") for port in ports][0]
            leader = int(roost.call("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "roost")[1].value)
            supported = {name.value.decode().upper() for name in roost.call("COMMAND", "LIST")}
            login = enable_auth(nodes, redis) if options.auth else None
            follower = next(port for port in ports if port != leader)
            yield Servers(redis_port, follower, leader, login, supported)
        finally:
            process.kill()
            process.wait()


def run_rounds(comparison, servers, options):
    for number in itertools.count(1) if options.round is None else [options.round]:
        comparison.begin_round(number)
        try:
            Round(comparison, servers, random.Random(f"{options.seed}/{number}")).run()
        except OSError as error:
            recent = "\n  ".join(str(command)[:200] for command in list(comparison.history)[-40:])
            print(f"FAILED in round {number}: {error!r} after\n  {recent}")
            raise
        if number % 20 == 0:
            print(f"{comparison.counts.total()} commands, {len(comparison.mismatches)} mismatches",
                  flush=True)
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
    # Stop the servers if the script is terminated.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    flags = f"--seed {options.seed}" + " --auth" * options.auth
    print(f"comparing with Redis: {flags}", flush=True)
    comparison = Comparison()
    with start_servers(options) as servers:
        run_rounds(comparison, servers, options)
    tolerated = ", ".join(f"{name} {count}" for name, count in sorted(comparison.tolerated.items()))
    print(f"documented differences: {tolerated or 'none'}")
    if comparison.mismatches:
        sys.exit(f"to reproduce: {sys.argv[0]} {flags} --round ROUND")
    missing = servers.supported_commands - set(comparison.counts)
    if missing and options.round is None:
        sys.exit(f"these supported commands were never sent: {' '.join(sorted(missing))}")
    print(f"redis-differential.py: {comparison.counts.total()} commands matched, including "
          f"{comparison.error_count} errors")


if __name__ == "__main__":
    main()
