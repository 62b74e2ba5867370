#!/usr/bin/env python3
"""Compares a rate limiter script on one key between three Roost nodes and one durable Redis.

Prints the median rate of each system with 50 and 500 clients, and fails if Roost's leader is below
the target ratio or a counter is wrong. It also loads all three nodes at once, to show each node's
share.

With --json, it instead runs the limiter, HINCRBY, and HSET once on each system, and prints one JSON
line per result without checking the target.

Needs redis-server, redis-benchmark, and release builds of kvd and kvctl. ROOST_BIN_DIR overrides
the directory of Roost's programs.
"""

import argparse
import csv
import json
import statistics
import subprocess
import sys

from support.node_processes import RedisServer, RoostCluster

TARGET = 0.35
HASH_FIELDS = 5000
SCRIPT = """local n = redis.call('incr', KEYS[1]) \
if n == 1 then redis.call('expire', KEYS[1], 600) end return n"""


def call(port, *arguments):
    command = ["redis-cli", "-p", str(port), *arguments]
    return subprocess.run(command, capture_output=True, text=True).stdout.strip()


def measure(ports, client_count, requests):
    """Runs the limiter on the ports concurrently, and returns each one's rate and p99 in ms."""
    call(ports[0], "del", "limit")
    options = ["-c", str(client_count), "-n", str(requests), "--csv", "eval", SCRIPT, "1", "limit"]
    runs = [
        subprocess.Popen(
            ["redis-benchmark", "-p", str(port), *options], stdout=subprocess.PIPE, text=True
        )
        for port in ports
    ]
    rows = [list(csv.DictReader(run.communicate()[0].splitlines(True)))[-1] for run in runs]
    count = int(call(ports[0], "get", "limit"))
    assert count == requests * len(ports), f"counted {count} of {requests * len(ports)} requests"
    return [(float(row["rps"]), float(row["p99_latency_ms"])) for row in rows]


def measure_hash(port, requests, *command):
    """Returns the rate of a command from 50 clients, with `__rand_int__` below HASH_FIELDS."""
    options = ["-p", str(port), "-c", "50", "-n", str(requests), "-r", str(HASH_FIELDS), "--csv"]
    output = subprocess.check_output(["redis-benchmark", *options, *command], text=True)
    return float(list(csv.DictReader(output.splitlines(True)))[-1]["rps"])


def run_workloads(port, requests):
    for client_count in (50, 500):
        yield f"limiter:{client_count}", measure([port], client_count, requests)[0][0]
    rate = measure_hash(port, requests, "hincrby", "counts", "field", "1")
    assert call(port, "hget", "counts", "field") == str(requests), "wrong count after HINCRBY"
    yield "hincrby", rate
    call(port, "hset", "large", *(word for n in range(HASH_FIELDS) for word in (f"{n:012}", "0")))
    rate = measure_hash(port, requests // 10, "hset", "large", "__rand_int__", "__rand_int__")
    assert call(port, "hlen", "large") == str(HASH_FIELDS), "wrong field count after HSET"
    yield "hset", rate


def print_json(ports, requests):
    for system, port in ports.items():
        for name, rate in run_workloads(port, requests):
            print(json.dumps({"tag": f"{system} {name}", "per_second": rate}), flush=True)


def compare(nodes, redis_port, requests):
    """Prints the results and returns whether they meet the target."""
    ratios = []
    for client_count in (50, 500):
        roost, redis = (
            statistics.median(measure([port], client_count, requests)[0][0] for _ in range(3))
            for port in (nodes.ports[nodes.leader()], redis_port)
        )
        ratios.append(roost / redis)
        print(
            f"{client_count} clients: Roost {roost:.0f}/s, Redis {redis:.0f}/s, "
            f"ratio {ratios[-1]:.2f} (target {TARGET})",
            flush=True,
        )
    for index, (rate, latency) in enumerate(measure(nodes.ports, 50, requests)):
        role = "leader" if index == nodes.leader() else "follower"
        print(f"50 clients on each node, {role}: {rate:.0f}/s, p99 {latency:.1f} ms")
    return min(ratios) >= TARGET


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--json", action="store_true", help="print one JSON line per result")
    parser.add_argument(
        "--requests", type=int, default=100_000, help="in each run (default: %(default)s)"
    )
    options = parser.parse_args()
    durable = ["--appendonly", "yes", "--appendfsync", "always"]
    with RoostCluster() as nodes, RedisServer(durable) as redis:
        if options.json:
            ports = {"roost-redis": nodes.ports[nodes.leader()], "redis1": redis.port}
            print_json(ports, options.requests)
            return 0
        return 0 if compare(nodes, redis.port, options.requests) else 1


if __name__ == "__main__":
    sys.exit(main())
