"""Checks that a node keeps serving when another program fills its file system."""

import contextlib
import os
import subprocess

import pytest

from support.node_processes import RoostCluster, wait_until
from support.prerequisites import require

# The data is on a loop device.
pytestmark = [pytest.mark.nightly, pytest.mark.root]


def fill(path):
    with open(path, "ab") as file:
        for size in (1 << 24, 1 << 20, 1 << 16, 4096):
            with contextlib.suppress(OSError):
                while True:
                    os.posix_fallocate(file.fileno(), os.fstat(file.fileno()).st_size, size)


def accepts_put(nodes):
    try:
        nodes.kvctl("put", "new", "value", "--timeout", "30s")
    except AssertionError as error:
        assert "disk" in str(error), error
        return False
    return True


@pytest.mark.parametrize("kind", ["ext4", "xfs", "btrfs"])
def test_keeps_serving_on_full_file_system(kind, cleanup):
    require(f"mkfs.{kind}")
    nodes = cleanup.enter_context(RoostCluster(1, autostart=False))
    volume = nodes.data(0).parent
    image = nodes.home / "image"
    subprocess.run(["truncate", "-s", "700M", image], check=True)
    subprocess.run([f"mkfs.{kind}", "-q", image], check=True)
    subprocess.run(["mount", "-o", "loop", image, volume], check=True)
    cleanup.callback(subprocess.run, ["umount", "-l", volume])
    nodes.start(0)
    nodes.wait_until_ready()
    for key in ("kept", "running", "restarted"):
        nodes.kvctl("put", key, "value", "--timeout", "30s")
    wait_until(lambda: len(list(nodes.data(0).glob("*.log"))) > 1, "the spare segment")
    fill(volume / "other")
    wait_until(lambda: not accepts_put(nodes), "a rejected put")
    for key in ("running", "restarted"):
        nodes.kvctl("rm", key, "--timeout", "30s")
        nodes.kvctl("lock", "lock", "--timeout", "30s", "--", "true")
        nodes.kvctl("backup", "create", "backup", "--timeout", "30s")
        nodes.check_running()
        nodes.kill(0)
        fill(volume / "other")
        nodes.start(0)
        nodes.wait_until_ready()
        assert nodes.kvctl("get", "kept", "--timeout", "30s").strip() == "value"
    (volume / "other").unlink()
    wait_until(lambda: accepts_put(nodes), "an accepted put")
