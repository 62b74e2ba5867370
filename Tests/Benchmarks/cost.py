#!/usr/bin/env python3
"""Counts the instructions per request, and compares them with cost-budget.json.

The leader of a two-node cluster runs under callgrind. This script runs one node at a time on a
virtual clock (see lockstep.c), so the counts don't depend on the machine's speed or load. They
include the event loop and the disk threads, but not the kernel or periodic work.

The Swift client runs in real time, with one call in flight, so its counts vary a little. They
exclude an embedded node, whose periodic work grows with the duration of the run, except for its
calls of the application's state machine. The node's polling of its in-process clients therefore has
no budget.

Needs valgrind, clang, and the programs from `./cluster.sh build kvbench`. With ROOST_REWRITE=1, it
saves the counts as the new budgets.
"""

import argparse
import json
import os
import platform
import re
import select
import shutil
import socket
import subprocess
import sys
import time
from pathlib import Path

from cost_clients import EtcdClient, HTTPClient, NativeClient, RedisClient
from support.node_processes import BIN, RoostCluster, wait_until

BUDGET_FILE = Path(__file__).with_name("cost-budget.json")
# The client, the operation, and the number of requests that arrive together.
WORKLOADS = {
    "put:1": (NativeClient, NativeClient.put, 1),
    "get:1": (NativeClient, NativeClient.get, 1),
    "lock:1": (NativeClient, NativeClient.lock, 1),
    "put:64": (NativeClient, NativeClient.put, 64),
    "get:64": (NativeClient, NativeClient.get, 64),
    "etcd-put:64": (EtcdClient, EtcdClient.put, 64),
    "etcd-get:64": (EtcdClient, EtcdClient.get, 64),
    "probe:1": (NativeClient, NativeClient.probe, 1),
    # These read one value of 10 KB, and 100 values of 256 bytes.
    "http-get:1": (HTTPClient, HTTPClient.get, 1),
    "http-list:1": (HTTPClient, HTTPClient.list, 1),
    "claim:1": (NativeClient, NativeClient.claim, 1),
    "redis-set:1": (RedisClient, RedisClient.set, 1),
}
# The calls of `kvbench calls`, and the lengths of two runs whose difference excludes the startup.
CLIENT_WORKLOADS = {
    "client-put": ("put", 100, 500),
    "client-get": ("get", 100, 500),
    "client-lock": ("lock", 100, 500),
    "client-bytes": ("bytes", 2, 10),
    "client-apply": ("apply", 100, 2100),
}
KEY_COUNT = 2048
JOBS_IN_PROGRESS = 1000
WARMUP_BATCHES, MEASURED_BATCHES = 4, 32
# How long to wait before reporting a hang, in seconds. No count depends on it.
TIMEOUT = 600
LEADER, FOLLOWER = 0, 1
# The commands of lockstep.c.
RUN, TICK, INSTRUMENT, DUMP = b"r", b"t", b"i", b"d"
# Without these features, glibc uses the same string functions on every x86-64 processor.
CPU_FEATURES = "AVX AVX2 AVX512F AVX_Fast_Unaligned_Load BMI2 ERMS FSRM SSSE3 SSE4_1 SSE4_2".split()
ENVIRONMENT = [
    "env",
    "SWIFT_DETERMINISTIC_HASHING=1",
    "GLIBC_TUNABLES=glibc.cpu.hwcaps=" + ",".join(f"-{name}" for name in CPU_FEATURES),
]
CALLGRIND = ["valgrind", "--quiet", "--tool=callgrind", "--vgdb=no"]
APPLY_SYMBOL = "RoostStore12TypedMachineV5apply"
# Callgrind stops counting in a node's turn and in the loop of a worker thread. It counts again
# while the turn applies an application's command.
WITHOUT_NODE = [
    "--toggle-collect=*RoostNode*LoopDriver*turn*",
    "--toggle-collect=*RoostPlatform*Worker*Queue*3run*",
    f"--toggle-collect=*{APPLY_SYMBOL}*",
    "--collect-atstart=yes",
]


class Lockstep:
    """Starts the two nodes of a cluster, and decides when each one runs."""

    def __init__(self, nodes):
        self.nodes, self.controls, self.dump_count = nodes, {}, 0
        library, source = nodes.home / "lockstep.so", Path(__file__).with_name("lockstep.c")
        subprocess.run(
            ["clang", "-O2", "-Wall", "-shared", "-fPIC", source, "-o", library], check=True
        )
        wrapper = [*ENVIRONMENT, f"LD_PRELOAD={library}"]
        self.start(FOLLOWER, wrapper)
        wrapper += [*CALLGRIND, "--instr-atstart=no", "--collect-atstart=no"]
        self.start(LEADER, [*wrapper, f"--callgrind-out-file={nodes.home}/counts"])
        # Node 1 wins the election, because it bootstraps the cluster and no message is late. Allow
        # three seconds for that, and for the leader to propose its settings.
        for _ in range(300):
            self.tick()
        assert "became leader" in nodes.log(LEADER).read_text(), "node 1 isn't the leader"

    def start(self, index, wrapper):
        control, stdin = socket.socketpair()
        with stdin:
            self.nodes.start(index, wrapper=wrapper, stdin=stdin)
        control.settimeout(TIMEOUT)
        assert control.recv(1), f"node {index + 1} failed to start"
        self.controls[index] = control

        def is_listening():
            self.command(index, RUN)
            return "listening on" in self.nodes.log(index).read_text()

        wait_until(is_listening, f"node {index + 1} to listen", TIMEOUT)

    def command(self, index, command):
        """Waits until a node has carried out a command, and returns whether it ran a turn."""
        self.controls[index].sendall(command)
        reply = self.controls[index].recv(1)
        assert reply, f"node {index + 1} exited"
        return reply != b"\0"

    def run_until_idle(self):
        while self.command(LEADER, RUN) | self.command(FOLLOWER, RUN):
            pass

    def tick(self):
        self.command(LEADER, TICK)
        self.command(FOLLOWER, TICK)
        self.run_until_idle()

    def dump(self):
        """Returns the path of a profile of the leader since the previous dump."""
        self.command(LEADER, DUMP)
        self.dump_count += 1
        return self.nodes.home / f"counts.{self.dump_count}"


class Link:
    """A connection to the leader, which runs the cluster whenever the client waits for it."""

    def __init__(self, lockstep):
        self.lockstep, self.input = lockstep, b""
        self.socket = socket.create_connection(("127.0.0.1", lockstep.nodes.ports[LEADER]), TIMEOUT)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

    def send(self, data):
        self.socket.sendall(data)

    def read(self, byte_count):
        deadline = time.monotonic() + TIMEOUT
        while len(self.input) < byte_count:
            assert time.monotonic() < deadline, "timed out waiting for a reply"
            self.lockstep.run_until_idle()
            # Loopback normally delivers a packet during the write, but the kernel may defer it.
            if select.select([self.socket], [], [], 0.1)[0]:
                chunk = self.socket.recv(1 << 20)
                assert chunk, "the leader closed the connection"
                self.input += chunk
        data, self.input = self.input[:byte_count], self.input[byte_count:]
        return data


def send_batches(client, operation, batch_size, batch_count):
    for batch in range(batch_count):
        numbers = range(batch * batch_size, (batch + 1) * batch_size)
        # Multiplying by a prime visits every key, in a scattered order.
        operation(client, [b"k%015d" % (number * 7919 % KEY_COUNT) for number in numbers])


def read_total(profile, name, profile_directory):
    """Returns the instructions in a profile, and saves a copy of it if there is a directory."""
    total = int(re.search(rb"^totals: (\d+)", profile.read_bytes(), re.MULTILINE)[1])
    assert total > 0, f"callgrind counted nothing for {name}"
    if profile_directory:
        profile_directory.mkdir(parents=True, exist_ok=True)
        shutil.copy(profile, profile_directory / f"{name.replace(':', '-')}.callgrind")
    return total


def measure_leader(profile_directory):
    """Returns the leader's instructions per request of each workload."""
    counts = {}
    flags = ["--no-busy-poll", "--no-io-uring", "--segment-size", "16MiB"]
    with RoostCluster(2, flags, autostart=False) as nodes:
        lockstep = Lockstep(nodes)
        kinds = NativeClient, EtcdClient, HTTPClient, RedisClient
        clients = {kind: kind(Link(lockstep)) for kind in kinds}
        send_batches(clients[NativeClient], NativeClient.put, 64, KEY_COUNT // 64)
        lockstep.command(LEADER, INSTRUMENT)
        for name, (kind, operation, batch_size) in WORKLOADS.items():
            if operation is NativeClient.claim:
                clients[kind].start_jobs(JOBS_IN_PROGRESS)
            for batch_count in WARMUP_BATCHES, MEASURED_BATCHES:
                send_batches(clients[kind], operation, batch_size, batch_count)
                profile = lockstep.dump()
            total = read_total(profile, name, profile_directory)
            counts[name] = round(total / (MEASURED_BATCHES * batch_size))
    return counts


def measure_client(profile_directory):
    """Returns the Swift client's instructions per call."""
    counts = {}
    with RoostCluster(1, ["--no-busy-poll"]) as nodes:
        profile = nodes.home / "counts"
        wrapper = [*ENVIRONMENT, *CALLGRIND, *WITHOUT_NODE, f"--callgrind-out-file={profile}"]
        kvbench = [*wrapper, BIN / "kvbench"]
        for name, (call, few, many) in CLIENT_WORKLOADS.items():
            totals = {}
            for count in few, many:
                target = nodes.home / f"embedded-{count}" if call == "apply" else nodes.endpoints[0]
                subprocess.run([*kvbench, "calls", call, str(count), target], check=True)
                totals[count] = read_total(profile, name, profile_directory)
            if call == "apply":
                assert APPLY_SYMBOL in profile.read_text(), "the state machine wasn't counted"
            counts[name] = round((totals[many] - totals[few]) / (many - few))
    return counts


def measure(profile_directory):
    return measure_leader(profile_directory) | measure_client(profile_directory)


def current_platform():
    """Returns a description of everything besides the source code that changes the counts."""
    output = subprocess.check_output(["swift", "--version"], text=True, stderr=subprocess.STDOUT)
    version = re.search(r"Swift version (\d+\.\d+)", output)[1]
    return f"{platform.machine()}, Swift {version}, {' '.join(platform.libc_ver())}"


def compare(counts, budgets):
    """Prints each count next to its budget, and returns the workloads that exceed theirs."""
    exceeded = []
    print(f"{'workload':12} {'instructions':>12} {'budget':>9} {'change':>7}")
    for name, count in counts.items():
        tolerance = 0.15 if name in CLIENT_WORKLOADS else 0.08 if WORKLOADS[name][2] == 1 else 0.05
        change, note = count / budgets[name] - 1, ""
        if change > tolerance:
            exceeded.append(name)
            note = f"  FAILED: the tolerance is {tolerance:.0%}"
        elif change < -tolerance:
            note = "  far below its budget; lower it with ROOST_REWRITE=1"
        print(f"{name:12} {count:12,} {budgets[name]:9,} {change:+7.1%}{note}")
    return exceeded


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument(
        "--profiles",
        type=Path,
        metavar="DIR",
        help="save each workload's profile for callgrind_annotate",
    )
    options = parser.parse_args()
    if b"libswiftCore" in subprocess.check_output(["ldd", BIN / "kvd"]):
        sys.exit(
            f"error: {BIN}/kvd links the Swift runtime dynamically, which changes the counts; "
            "delete it and run ./cluster.sh build"
        )
    current = current_platform()
    if os.environ.get("ROOST_REWRITE") == "1":
        budget = {"platform": current, "instructions": measure(options.profiles)}
        BUDGET_FILE.write_text(json.dumps(budget, indent=2) + "\n")
        print(f"rewrote {BUDGET_FILE.name}:\n{BUDGET_FILE.read_text()}", end="")
        return
    budget = json.loads(BUDGET_FILE.read_text())
    if budget["platform"] != current:
        problem = (
            f"the budgets are for {budget['platform']}, but this is {current}; "
            "record budgets for this platform with ROOST_REWRITE=1"
        )
        # A new image in the workflow must not turn the check off.
        if os.environ.get("GITHUB_ACTIONS"):
            sys.exit(f"error: {problem}")
        print(f"warning: skipped, because {problem}", file=sys.stderr)
    elif exceeded := compare(measure(options.profiles), budget["instructions"]):
        sys.exit(
            f"error: over budget: {', '.join(exceeded)}; reduce the cost, or raise the "
            "budgets with ROOST_REWRITE=1 and explain why"
        )


if __name__ == "__main__":
    main()
