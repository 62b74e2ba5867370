#!/usr/bin/env python3
"""Measures the HTTP API, kvctl, and the Swift and Python clients next to etcd's counterparts.

usage: clients.py SECONDS

Prints one JSON line per result. The Python client must be installed or on the PYTHONPATH.
ROOST_BIN_DIR overrides the directory of Roost's programs, and etcd is found on the PATH.
"""

import base64
import http.client
import json
import resource
import subprocess
import sys
import time
from pathlib import Path

from support.node_processes import BIN, ROOT, EtcdCluster, RoostCluster

try:
    import roost
except ModuleNotFoundError:
    sys.exit(
        f"error: the Python client was not found; set PYTHONPATH={ROOT}/Sources/Clients/Python"
    )

SECONDS = float(sys.argv[1])
VALUE = "v" * 256
# The number of keys and the value under each prefix.
DATA = {
    "small": (30_000, VALUE),
    "large": (1000, "v" * 10_000),
    "document": (1, '{"name": "value 1"}\n' * 5000),
}


def encode(text):
    return base64.b64encode(text.encode()).decode()


def rate(call):
    start, count = time.monotonic(), 0
    while time.monotonic() - start < SECONDS:
        call()
        count += 1
    return count / (time.monotonic() - start)


def cpu_milliseconds(clock, call, repetitions):
    start = clock()
    for _ in range(repetitions):
        call()
    return 1000 * (clock() - start) / repetitions


def children_time():
    return sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])


class System:
    def __init__(self, nodes):
        leader = nodes.leader()
        self.endpoint = nodes.endpoints[leader]
        self.threads = Path(f"/proc/{nodes.processes[leader].pid}/task")
        self.connection = http.client.HTTPConnection(self.endpoint)

    def leader_time(self):
        paths = self.threads.glob("*/schedstat")
        return sum(int(path.read_text().split()[0]) for path in paths) / 1e9

    def call_gateway(self, method, **fields):
        self.connection.request("POST", f"/v3/kv/{method}", json.dumps(fields).encode())
        response = self.connection.getresponse()
        assert response.status == 200, response.read()
        return json.load(response)

    def fill(self):
        for prefix, (count, value) in DATA.items():
            keys = [encode(f"{prefix}/{index:05}") for index in range(count)]
            puts = [{"request_put": {"key": key, "value": encode(value)}} for key in keys]
            for start in range(0, count, 100):
                self.call_gateway("txn", success=puts[start : start + 100])

    def measure(self):
        self.fill()
        for prefix, (count, _) in DATA.items():
            assert len(self.list(prefix)) == count
            repetitions = 200 if count == 1 else 3
            yield prefix, cpu_milliseconds(self.leader_time, lambda: self.list(prefix), repetitions)
        command = [*self.list_command, "small", "--endpoints", self.endpoint]
        yield "tool", cpu_milliseconds(children_time, lambda: subprocess.check_output(command), 3)
        yield "python-put", rate(self.put)
        yield "python-get", rate(self.get)
        for name, value in self.concurrent_rates().items():
            yield f"swift-{name}", value


class Roost(System):
    list_command = [BIN / "kvctl", "get", "-r"]

    def __init__(self, nodes):
        super().__init__(nodes)
        self.client = roost.Client(self.endpoint)

    def list(self, prefix):
        return self.client.list(prefix)

    def put(self):
        self.client.put("key", VALUE)

    def get(self):
        assert self.client.get("key")

    def concurrent_rates(self):
        return run_kvbench("client", self.endpoint, SECONDS)


class Etcd(System):
    list_command = ["etcdctl", "get", "--prefix"]

    def list(self, prefix):
        bounds = {"key": encode(f"{prefix}/"), "range_end": encode(f"{prefix}0")}
        return self.call_gateway("range", **bounds)["kvs"]

    def put(self):
        self.call_gateway("put", key=encode("key"), value=encode(VALUE))

    def get(self):
        assert self.call_gateway("range", key=encode("key"))["kvs"]

    def concurrent_rates(self):
        flags = ["--system", "etcd", "--endpoints", self.endpoint, "--seconds", SECONDS, "--quiet"]
        flags += ["--connections", 1, "--outstanding", 64, "--keys", 6400, "--warmup", 0]
        return {name: run_kvbench(name, *flags)["per_second"] for name in ("put", "get")}


def run_kvbench(*arguments):
    return json.loads(subprocess.check_output([BIN / "kvbench", *map(str, arguments)]))


for name, system, cluster in ("roost", Roost, RoostCluster), ("etcd", Etcd, EtcdCluster):
    with cluster() as nodes:
        for workload, value in system(nodes).measure():
            print(json.dumps({"tag": f"{name} {workload}", "value": value}), flush=True)
