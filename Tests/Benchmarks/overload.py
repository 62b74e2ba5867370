#!/usr/bin/env python3
"""Counts the elections in a Roost cluster and an etcd cluster on an overloaded machine.

Both clusters have three members and default settings. They run at the same time, next to CPU-bound
processes, and kvbench saturates each with puts. A probe also sends up to 10 puts per second. The
result is a JSON object with each cluster's increase in term and its successful and failed probes.
"""
import argparse
import base64
import contextlib
import http.client
import itertools
import json
import os
import signal
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from threading import Event

sys.dont_write_bytecode = True
from isolation import BIN, ETCD, Cluster, spawn

WRITE_INTERVAL = 0.1
REQUEST_ERRORS = (OSError, http.client.HTTPException)


def post(port, path, body):
    """Sends a request to the etcd JSON gateway, which both systems serve."""
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=5)) as client:
        client.request("POST", path, json.dumps(body))
        response = client.getresponse()
        if response.status != 200:
            raise http.client.HTTPException(f"{path} returned {response.status}")
        return json.load(response)


def stable_term(system, cluster):
    """Waits until all members agree on a leader, and returns its term."""
    deadline = time.monotonic() + 60
    while time.monotonic() < deadline:
        if any(process.poll() is not None for process in cluster.processes):
            sys.exit(f"{system}: a member exited; use --keep-logs to see why")
        with contextlib.suppress(*REQUEST_ERRORS):
            statuses = [post(port, "/v3/maintenance/status", {}) for port in cluster.ports]
            views = {(int(s.get("leader", 0)), int(s.get("raftTerm", 0))) for s in statuses}
            if len(views) == 1 and min(views)[0]:
                return min(views)[1]
        time.sleep(0.2)
    sys.exit(f"{system}: timed out waiting for a leader")


def write(cluster, stop):
    """Sends puts to each member in turn until `stop` is set, and returns their counts."""
    counts = {"puts": 0, "failed_puts": 0}
    text = base64.b64encode(b"overload").decode()
    for port in itertools.cycle(cluster.ports):
        start = time.monotonic()
        try:
            post(port, "/v3/kv/put", {"key": text, "value": text})
            counts["puts"] += 1
        except REQUEST_ERRORS:
            counts["failed_puts"] += 1
        if stop.wait(max(0, start + WRITE_INTERVAL - time.monotonic())):
            return counts


def saturate(cluster, stop):
    """Runs kvbench until `stop` is set, restarting it if an election makes it exit."""
    endpoints = ",".join(f"127.0.0.1:{port}" for port in cluster.ports)
    command = [f"{BIN}/kvbench", "put", "--system", "etcd", "--endpoints", endpoints, "--quiet",
               "--clients", "500", "--keys", "10000", "--no-fill", "--seconds", "86400"]
    while not stop.is_set():
        process = spawn(command, stdout=subprocess.DEVNULL)
        while not stop.wait(1) and process.poll() is None:
            pass
        kill([process])


def kill(processes):
    for process in processes:
        process.kill()
    for process in processes:
        process.wait()


def measure(options, stack):
    clusters, busy, stop = {}, [], Event()
    for system, program in (("roost", options.kvd), ("etcd", options.etcd)):
        directory = stack.enter_context(tempfile.TemporaryDirectory())
        clusters[system] = Cluster(system, directory, program, options.keep_logs)
        stack.callback(kill, clusters[system].processes)
    terms = {system: stable_term(system, cluster) for system, cluster in clusters.items()}
    pool = stack.enter_context(ThreadPoolExecutor(2 * len(clusters)))
    stack.callback(stop.set)
    stack.callback(kill, busy)
    for _ in range(options.processes):
        busy.append(spawn(["sh", "-c", "while :; do :; done"]))
    writers = {system: pool.submit(write, cluster, stop) for system, cluster in clusters.items()}
    loads = [pool.submit(saturate, cluster, stop) for cluster in clusters.values()]
    deadline = time.monotonic() + options.seconds
    while (remaining := deadline - time.monotonic()) > 0:
        print(f"overload: {remaining:.0f} s remaining", file=sys.stderr)
        time.sleep(min(remaining, 60))
    if any(process.poll() is not None for process in busy):
        sys.exit("a CPU-bound process exited early")
    stop.set()
    kill(busy)
    for load in loads:
        load.result()
    return {
        system: {"term_increase": stable_term(system, cluster) - terms[system],
                 **writers[system].result()}
        for system, cluster in clusters.items()}


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--kvd", default=f"{BIN}/kvd", help="default: $ROOST_BIN/kvd")
    parser.add_argument("--etcd", default=ETCD, help="default: $ETCD_BIN/etcd, or etcd in PATH")
    parser.add_argument("--processes", type=int, default=40,
                        help="number of CPU-bound processes (default: %(default)s)")
    parser.add_argument("--seconds", type=float, default=600, help="default: %(default)s")
    parser.add_argument("--keep-logs", metavar="DIR", help="write the members' logs to DIR")
    options = parser.parse_args()
    if options.keep_logs:
        os.makedirs(options.keep_logs, exist_ok=True)
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, lambda number, _: sys.exit(128 + number))
    with contextlib.ExitStack() as stack:
        results = measure(options, stack)
    print(json.dumps(results))
    return 0 if all(result["puts"] for result in results.values()) else "no put succeeded"


if __name__ == "__main__":
    sys.exit(main())
