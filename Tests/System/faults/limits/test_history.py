"""Checks the default history at full size: it undoes a large deletion, and stays small otherwise.

The machine must support a quota of 3 GiB, which takes 8 GiB of memory and 13 GB of free disk space.
"""

import hashlib
import json
import re
import subprocess
import time
from pathlib import Path

import pytest

from support.node_processes import BIN, ENVIRONMENT, STABLE_LEADER, RoostCluster

from .redis_client import Redis

pytestmark = pytest.mark.nightly

KEY_COUNT, VALUE_SIZE = 50_000, 10_000


def write(redis, prefix, first, count, size):
    keys = [f"{prefix}{index:06}" for index in range(first, first + count)]
    redis("MSET", *(word for key in keys for word in (key, key.ljust(size, "."))))


def export(cluster, *options):
    """Returns the size and hash of an export, without holding it in memory."""
    command = [BIN / "kvctl", "--endpoints", cluster.endpoints[0], "export", "", *options]
    size, digest = 0, hashlib.sha256()
    with subprocess.Popen(command, stdout=subprocess.PIPE, env=ENVIRONMENT) as process:
        while chunk := process.stdout.read(1 << 20):
            size += len(chunk)
            digest.update(chunk)
    assert process.returncode == 0, f"{command} exited with status {process.returncode}"
    return size, digest.hexdigest()


@pytest.mark.parametrize("key_count, size", [(1000, 10_000), (100_000, 256)])
def test_history_stays_small_during_overwrites(key_count, size):
    """Overwrites a small store with 1 GB, and checks the node's peak memory."""
    batch = 500_000 // (size + 256)
    with RoostCluster(1, STABLE_LEADER) as cluster:
        redis = Redis(cluster.ports[0])
        for index in range(10**9 // (batch * (size + 128))):
            write(redis, "hot/", index * batch % key_count, batch, size)
        status = Path(f"/proc/{cluster.processes[0].pid}/status").read_text()
        peak = int(re.search(r"VmHWM:\s*(\d+)", status)[1]) >> 10
        print(f"overwriting {key_count} keys of {size} bytes took {peak} MiB", flush=True)
        assert peak <= 350


def test_history_undoes_large_deletion():
    """Deletes 500 MB, keeps writing other keys, and gets the old ones back four minutes later."""
    with RoostCluster(1, STABLE_LEADER) as cluster:
        redis = Redis(cluster.ports[0])
        for first in range(0, KEY_COUNT, 50):
            write(redis, "data/", first, 50, VALUE_SIZE)
        revision = json.loads(cluster.kvctl("put", "marker", "1", "-o", "json"))["revision"]
        expected = export(cluster)
        assert expected[0] > KEY_COUNT * VALUE_SIZE
        cluster.kvctl("rm", "-r", "redis/", "--yes", "--timeout", "60s")
        end = time.monotonic() + 240
        while time.monotonic() < end:
            write(redis, "later/", 0, 10, VALUE_SIZE)
            time.sleep(1)
        assert export(cluster, "--at", str(revision)) == expected
        kvctl = f"{BIN / 'kvctl'} --endpoints {cluster.endpoints[0]}"
        undo = f"set -o pipefail; {kvctl} export redis/ --at {revision} | {kvctl} import -"
        subprocess.run(["bash", "-c", undo], env=ENVIRONMENT, check=True)
        assert redis("DBSIZE") == KEY_COUNT + 10
        print(f"exported {expected[0] // 10**6} MB four minutes after deleting them", flush=True)
