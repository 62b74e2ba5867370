"""Checks that a node restarts after a remount, and detects copies where that is possible."""

import contextlib
import shutil
import subprocess

import pytest

from support.node_processes import RoostCluster, wait_until
from support.prerequisites import require

pytestmark = [pytest.mark.nightly, pytest.mark.root]

FORMAT_COMMANDS = {
    "ext4": ["mkfs.ext4"],
    "ext4-without-birth-times": ["mkfs.ext4", "-I", "128"],
    "xfs": ["mkfs.xfs"],
    "btrfs": ["mkfs.btrfs"],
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


@pytest.mark.parametrize("format_command", FORMAT_COMMANDS.values(), ids=list(FORMAT_COMMANDS))
def test_accepts_remounted_data_directory_but_rejects_copy(format_command, cleanup):
    require(format_command[0])
    nodes = cleanup.enter_context(RoostCluster(1, autostart=False))
    image = nodes.home / "image"
    subprocess.run(["truncate", "-s", "2G", image], check=True)
    subprocess.run([*format_command, "-q", image], check=True)
    mount = ["mount", "-o", "loop", image]
    assert not check_remount(nodes, mount)
    with mounted(nodes, mount):
        check_copy_is_rejected(nodes)


@pytest.mark.requires("unionfs")
def test_restarts_after_fuse_remount_changes_inode_numbers(cleanup):
    """On top of a real disk, this file system also accepts O_DIRECT, but rejects the writes."""
    nodes = cleanup.enter_context(RoostCluster(1, autostart=False))
    folder = nodes.home / "folder"
    folder.mkdir()
    assert check_remount(nodes, ["unionfs", f"{folder}=RW"]), "FUSE kept the inode numbers"


@pytest.mark.requires("unionfs")
def test_keeps_writes_after_log_is_replaced_on_fuse(cleanup):
    """The file system has neither birth times nor stable inode numbers."""
    nodes = cleanup.enter_context(RoostCluster(1, autostart=False))
    folder = nodes.home / "folder"
    folder.mkdir()
    with mounted(nodes, ["unionfs", f"{folder}=RW"]):
        nodes.start(0)
        nodes.wait_until_ready()
        nodes.kvctl("put", "before", "value", "--timeout", "120s")
        # The second segment is replaced before the node's first periodic check of it.
        for count in 1, 2:
            segment = min(nodes.data(0).glob("*.log"))
            shutil.copy(segment, nodes.data(0).parent / "copy").replace(segment)
            for message in "the file was replaced", "repaired":
                wait_until(lambda: nodes.log(0).read_text().count(message) >= count, message)
            wait_until(lambda: not segment.exists(), "the node to remove the segment")
        nodes.kvctl("put", "after", "value", "--timeout", "120s")
        nodes.kill(0)
        nodes.start(0)
        nodes.wait_until_ready()
        for key in "before", "after":
            assert nodes.kvctl("get", key, "--timeout", "120s").strip() == "value"
