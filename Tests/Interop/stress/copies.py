#!/usr/bin/env python3
"""Checks that a node restarts after a remount, and that it detects copies where that is possible.

Needs root to mount file systems, and unionfs-fuse.
"""

import contextlib
import shutil
import subprocess
import sys
from pathlib import Path

sys.dont_write_bytecode = True
sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "support"))

from node_processes import RoostCluster

FORMAT_COMMANDS = {
    "ext4": ["mkfs.ext4"],
    "ext4 without birth times": ["mkfs.ext4", "-I", "128"],
    "XFS": ["mkfs.xfs"],
    "Btrfs": ["mkfs.btrfs"],
}


@contextlib.contextmanager
def mounted(nodes, command):
    volume = nodes.data(0).parent
    subprocess.run([*command, volume], check=True)
    try:
        yield
    finally:
        if nodes.processes:
            nodes.kill(0)
        subprocess.run(["umount", "--lazy", volume], check=True)


def check_remount(nodes, command):
    """Restarts the node on a new mount, and returns whether its inode numbers have changed."""
    identity = nodes.data(0) / "identity"
    with mounted(nodes, command):
        nodes.start(0)
        nodes.wait_until_ready()
        nodes.kvctl("put", "kept", "value", "--timeout", "120s")
        nodes.kill(0)
        inode = identity.stat().st_ino
    with mounted(nodes, command):
        is_renumbered = identity.stat().st_ino != inode
        nodes.start(0)
        nodes.wait_until_ready()
        assert nodes.kvctl("get", "kept", "--timeout", "120s").strip() == "value"
    return is_renumbered


def check_copy_is_rejected(nodes):
    original = nodes.data(0).rename(nodes.data(0).with_name("original"))
    shutil.copytree(original, nodes.data(0), ignore=shutil.ignore_patterns("*.socket"))
    nodes.start(0)
    assert nodes.processes[0].wait(120) != 0
    assert "is a copy of a data directory" in nodes.log(0).read_text()


def main():
    for name, format_command in FORMAT_COMMANDS.items():
        with RoostCluster(1, autostart=False) as nodes:
            image = nodes.home / "image"
            subprocess.run(["truncate", "-s", "2G", image], check=True)
            subprocess.run([*format_command, "-q", image], check=True)
            mount = ["mount", "-o", "loop", image]
            assert not check_remount(nodes, mount)
            with mounted(nodes, mount):
                check_copy_is_rejected(nodes)
        print(f"{name}: passed", flush=True)

    # On top of a real disk, this file system also accepts O_DIRECT, and then rejects the writes.
    with RoostCluster(1, autostart=False) as nodes:
        folder = nodes.home / "folder"
        folder.mkdir()
        assert check_remount(nodes, ["unionfs", f"{folder}=RW"]), "FUSE kept the inode numbers"
    print("FUSE: passed")


if __name__ == "__main__":
    main()
