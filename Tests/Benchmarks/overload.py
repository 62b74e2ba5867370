#!/usr/bin/env python3
"""Counts the elections in a Roost cluster and an etcd cluster on an overloaded machine.

Both clusters have three members and default settings. They run at the same time, next to CPU-bound
processes, and kvbench saturates each with puts. A probe also sends up to 10 puts per second. The
result is a JSON object with each cluster's increase in term and its successful and failed probes.
ROOST_BIN_DIR overrides the directory of Roost's programs, and etcd is found on the PATH.
"""

import argparse
import base64
import contextlib
import itertools
import json
import shutil
import signal
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from threading import Event

from support.node_processes import BIN, REQUEST_ERRORS, EtcdCluster, RoostCluster, spawn

WRITE_INTERVAL = 0.1


def write(cluster, stop):
    """Sends puts to each member in turn until `stop` is set, and returns their counts."""
    counts = {"puts": 0, "failed_puts": 0}
    text = base64.b64encode(b"overload").decode()
    for index in itertools.cycle(cluster.processes):
        start = time.monotonic()
        try:
            cluster.call(index, "kv/put", timeout=5, key=text, value=text)
            counts["puts"] += 1
        except REQUEST_ERRORS:
            counts["failed_puts"] += 1
        if stop.wait(max(0, start + WRITE_INTERVAL - time.monotonic())):
            return counts


def saturate(cluster, stop):
    """Runs kvbench until `stop` is set, restarting it if an election makes it exit."""
    endpoints = ",".join(cluster.endpoints)
    command = [
        f"{BIN}/kvbench",
        "put",
        "--system",
        "etcd",
        "--endpoints",
        endpoints,
        "--quiet",
        "--clients",
        "500",
        "--keys",
        "10000",
        "--no-fill",
        "--seconds",
        "86400",
    ]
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


def save_logs(system, cluster, directory):
    directory.mkdir(parents=True, exist_ok=True)
    for index in cluster.processes:
        shutil.copy(cluster.log(index), directory / f"{system}{index + 1}.log")


def measure(options, stack):
    clusters, busy, stop = {}, [], Event()
    for system, kind in ("roost", RoostCluster), ("etcd", EtcdCluster):
        clusters[system] = stack.enter_context(kind())
        if options.keep_logs:
            stack.callback(save_logs, system, clusters[system], options.keep_logs)
    terms = {system: cluster.leader_and_term()[1] for system, cluster in clusters.items()}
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
        system: {
            "term_increase": cluster.leader_and_term()[1] - terms[system],
            **writers[system].result(),
        }
        for system, cluster in clusters.items()
    }


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument(
        "--processes",
        type=int,
        default=40,
        help="number of CPU-bound processes (default: %(default)s)",
    )
    parser.add_argument("--seconds", type=float, default=600, help="default: %(default)s")
    parser.add_argument("--keep-logs", type=Path, metavar="DIR", help="save the members' logs")
    options = parser.parse_args()
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, lambda number, _: sys.exit(128 + number))
    with contextlib.ExitStack() as stack:
        results = measure(options, stack)
    print(json.dumps(results))
    return 0 if all(result["puts"] for result in results.values()) else "no put succeeded"


if __name__ == "__main__":
    sys.exit(main())
