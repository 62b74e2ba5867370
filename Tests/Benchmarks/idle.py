#!/usr/bin/env python3
"""Measures what three members spend on clients that only renew a session or a lease.

usage: idle.py roost|roost-etcd|etcd CLIENTS SECONDS

Prints one JSON line.
ROOST_BIN_DIR overrides the directory of Roost's programs, and etcd is found on the PATH.
"""

import contextlib
import json
import re
import resource
import struct
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from support.native_client import Connection, Session
from support.node_processes import BIN, EtcdCluster, RoostCluster, spawn

SYSTEM, CLIENT_COUNT, SECONDS = sys.argv[1], int(sys.argv[2]), float(sys.argv[3])
# The defaults of the Swift client.
TTL_SECONDS, RENEWAL_SECONDS = 10, 10 / 3
RATE = CLIENT_COUNT / RENEWAL_SECONDS
WARMUP_SECONDS = 8
KEEP_ALIVE, BACKGROUND = 17, 1 << 63


def renew_sessions(nodes, seconds):
    def connect(index):
        return Session(nodes.endpoints[index % 3], TTL_SECONDS)

    end = time.monotonic() + seconds
    with ThreadPoolExecutor(32) as pool:
        sessions = list(pool.map(connect, range(CLIENT_COUNT)))
    start = time.monotonic()
    assert end - start > SECONDS + 2, "connecting outlasted the warm-up"
    for number in range(int((end - start) * RATE)):
        time.sleep(max(start + number / RATE - time.monotonic(), 0))
        session = sessions[number % CLIENT_COUNT]
        if number >= CLIENT_COUNT:
            assert session.connection.read_frame()[2][:2] == b"\0\0", "a renewal failed"
        renewal = struct.pack("<Q8xQB", session.id, BACKGROUND, KEEP_ALIVE)
        session.connection.send(Connection.REQUEST, renewal)
    assert time.monotonic() < end + 0.5, "the renewals fell behind"


def renew_leases(nodes, seconds):
    command = [BIN / "kvbench", "lease", "--system", "etcd", "--quiet", "--warmup", 0]
    command += ["--leases", CLIENT_COUNT // 3, "--connections", CLIENT_COUNT // 3]
    command += ["--rate", RATE / 3, "--seconds", seconds, "--endpoints"]
    for process in [spawn([*command, node], stdout=subprocess.PIPE) for node in nodes.endpoints]:
        result = json.loads(process.communicate()[0].splitlines()[-1])
        assert not result["errors"] and result["per_second"] > 0.95 * RATE / 3, result


def usage(nodes):
    """Returns the time, and the members' total CPU milliseconds and log syncs."""
    milliseconds, syncs = 0, 0
    for index, process in nodes.processes.items():
        for path in Path(f"/proc/{process.pid}/task").glob("*/schedstat"):
            milliseconds += int(path.read_text().split()[0]) / 1e6
        with contextlib.closing(nodes.http_connection(index)) as connection:
            connection.request("GET", "/metrics")
            page = connection.getresponse().read()
        syncs += float(re.search(rb"\netcd_disk_wal_fsync_duration_seconds_count (.*)", page)[1])
    return time.monotonic(), milliseconds, syncs


resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
with (EtcdCluster if SYSTEM == "etcd" else RoostCluster)() as nodes, ThreadPoolExecutor() as pool:
    renew = renew_sessions if SYSTEM == "roost" else renew_leases
    clients = pool.submit(renew, nodes, WARMUP_SECONDS + SECONDS + 1)
    time.sleep(WARMUP_SECONDS)
    before = usage(nodes)
    time.sleep(SECONDS)
    seconds, milliseconds, syncs = (new - old for old, new in zip(before, usage(nodes)))
    clients.result()
    result = {"tag": f"{SYSTEM} idle", "cpu_ms": milliseconds / seconds, "syncs": syncs / seconds}
    print(json.dumps(result))
