#!/usr/bin/env python3
"""Compares `kvctl import` with `redis-cli --pipe`, and `kvctl tree` with listing the same keys.

usage: kvctl.py [KEYS [ROUNDS]]

Starts a three-node cluster and loads KEYS keys (default: 100000) per round and tool. Prints the
median times of ROUNDS rounds (default: 5) and their ratio, and exits with 1 if kvctl is slower.

Needs redis-cli and release builds of kvd and kvctl. ROOST_BIN overrides their directory.
"""
import contextlib
import json
import os
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

BIN = Path(os.environ.get("ROOST_BIN", ".build/release")).resolve()


def free_ports(count):
    with contextlib.ExitStack() as stack:
        listeners = [
            stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(count)]
        return [listener.getsockname()[1] for listener in listeners]


@contextlib.contextmanager
def cluster(directory):
    """Starts three nodes, points kvctl at the leader, and yields the leader's port."""
    addresses = [f"127.0.0.1:{port}" for port in free_ports(3)]
    peers = ",".join(f"{node}={address}" for node, address in enumerate(addresses, 1))
    nodes = [
        subprocess.Popen(
            [BIN / "kvd", "--id", str(node), "--cluster-id", "bec4", "--peers", peers,
             "--bootstrap", "--listen", address, "--data-dir", directory / f"node{node}"],
            stderr=subprocess.DEVNULL)
        for node, address in enumerate(addresses, 1)]
    try:
        os.environ.update(ROOST_HOME=str(directory), KVCTL_ENDPOINTS=",".join(addresses))
        run([BIN / "kvctl", "put", "ready", "yes", "--timeout", "30"])
        rows = [line.split("\t") for line in run([BIN / "kvctl", "status"])[1].splitlines()]
        leader = next(row[1] for row in rows if row[2] == "leader")
        os.environ["KVCTL_ENDPOINTS"] = leader
        yield leader.split(":")[1]
    finally:
        for node in nodes:
            node.kill()
            node.wait()


def run(command, stdin=subprocess.DEVNULL):
    """Runs a command and returns its duration in seconds and its output."""
    start = time.monotonic()
    result = subprocess.run(command, stdin=stdin, capture_output=True, text=True)
    duration = time.monotonic() - start
    if result.returncode:
        sys.exit(f"{command} failed: {result.stdout}{result.stderr}")
    return duration, result.stdout


def entries(prefix, count):
    """Yields keys and values, of which 28% have a directory to themselves."""
    for index in range(count):
        name = f"users/{index}/profile" if index % 100 < 28 else f"orders/{index}"
        yield prefix + name, f"{index:064}"


def import_keys(path, prefix, count):
    path.write_text("".join(
        json.dumps({"key": key, "value": value}, separators=(",", ":")) + "\n"
        for key, value in entries("redis/0/" + prefix, count)))
    return run([BIN / "kvctl", "import", path])[0]


def pipe_keys(path, prefix, count, port):
    path.write_bytes("".join(
        f"*3\r\n$3\r\nSET\r\n${len(key)}\r\n{key}\r\n${len(value)}\r\n{value}\r\n"
        for key, value in entries(prefix, count)).encode())
    with path.open("rb") as commands:
        return run(["redis-cli", "-p", port, "--pipe"], stdin=commands)[0]


def list_keys(prefix, count):
    duration, output = run([BIN / "kvctl", "get", "-r", "redis/0/" + prefix, "-o", "name"])
    if len(output.splitlines()) != count:
        sys.exit(f"expected {count} keys under {prefix}, found {len(output.splitlines())}")
    return duration


def main(count=100_000, rounds=5):
    times = {name: [] for name in ("import", "redis-cli --pipe", "tree", "get -r -o name")}
    with tempfile.TemporaryDirectory() as name, cluster(Path(name)) as port:
        path = Path(name) / "input"
        for index in range(rounds):
            imported, piped = f"import{index}/", f"pipe{index}/"
            times["import"].append(import_keys(path, imported, count))
            times["redis-cli --pipe"].append(pipe_keys(path, piped, count, port))
            list_keys(piped, count)
            times["get -r -o name"].append(list_keys(imported, count))
            times["tree"].append(run([BIN / "kvctl", "tree", "redis/0/" + imported])[0])
    is_slower = False
    for command, baseline in (("import", "redis-cli --pipe"), ("tree", "get -r -o name")):
        ours, theirs = statistics.median(times[command]), statistics.median(times[baseline])
        print(f"{command}: {ours:.3f} s, {baseline}: {theirs:.3f} s, ratio {ours / theirs:.2f}")
        is_slower |= ours > theirs
    return int(is_slower)


if __name__ == "__main__":
    sys.exit(main(*map(int, sys.argv[1:])))
