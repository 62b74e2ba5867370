"""Runs each node in a memory cgroup, with its data on a loop device."""

import os
import re
import subprocess
from pathlib import Path

from support.node_processes import RoostCluster, wait_until

from .redis_client import Redis, Rejected

# The default limits of each node.
MEMORY_MIB, DISK_MIB = 512, 2048
FLAGS = ["--no-busy-poll", "--heartbeat-interval", "100ms", "--election-timeout", "1s"]
IS_CGROUP_V1 = os.path.isdir("/sys/fs/cgroup/memory")


class Machine:
    """A memory cgroup and a small file system, in which one node runs."""

    def __init__(self, nodes, index, cleanup, memory_mib, disk_mib):
        self.nodes, self.index, self.port = nodes, index, nodes.ports[index]
        volume, image = nodes.data(index).parent, nodes.home / f"{index}.img"
        subprocess.run(["truncate", "-s", f"{disk_mib}M", image], check=True)
        subprocess.run(["mkfs.ext4", "-q", "-m", "0", image], check=True)
        subprocess.run(["mount", "-o", "loop", image, volume], check=True)
        cleanup.callback(subprocess.run, ["umount", "-l", volume])
        self.cgroup = Path("/sys/fs/cgroup", "memory" * IS_CGROUP_V1, f"{nodes.home.name}-{index}")
        self.cgroup.mkdir()
        cleanup.callback(self.cgroup.rmdir)
        self.limit_memory(memory_mib)
        if IS_CGROUP_V1:
            # Version 1 counts sockets separately, and only if they have a limit.
            (self.cgroup / "memory.kmem.tcp.limit_in_bytes").write_text(str(1 << 40))
        cleanup.callback(self.kill)

    def limit_memory(self, mib):
        limit_file = "memory.limit_in_bytes" if IS_CGROUP_V1 else "memory.max"
        (self.cgroup / limit_file).write_text(str(mib << 20))

    def snapshot_count(self):
        return self.nodes.log(self.index).read_text().count("saved a snapshot")

    def confined(self, *command):
        return ["sh", "-c", f'echo $$ >{self.cgroup}/cgroup.procs && exec "$@"', "sh", *command]

    def start(self, *flags):
        self.nodes.start(self.index, *flags, wrapper=self.confined())

    def kill(self):
        if self.index in self.nodes.processes:
            self.nodes.kill(self.index)

    def socket_mib(self):
        """Returns the kernel's memory for the node's sockets: the peak, or else the current."""
        if IS_CGROUP_V1:
            return int((self.cgroup / "memory.kmem.tcp.max_usage_in_bytes").read_text()) >> 20
        statistics = (self.cgroup / "memory.stat").read_text()
        return int(re.search(r"^sock (\d+)", statistics, re.M)[1]) >> 20

    def peak_mib(self):
        """Returns the node's peak memory with its sockets, and fails if a node has exited."""
        self.nodes.check_running()
        pid = self.nodes.processes[self.index].pid
        lines = Path(f"/proc/{pid}/status").read_text().splitlines()
        resident = next(int(line.split()[1]) >> 10 for line in lines if line.startswith("VmHWM"))
        return resident + self.socket_mib()

    def key_count(self):
        """Waits until the node serves requests, and returns its number of keys."""

        def count():
            self.nodes.check_running()
            return [Redis(self.port)("DBSIZE")]

        return wait_until(count, "a reply to DBSIZE", 180, ignoring=[OSError, Rejected])[0]


def create_machines(count, cleanup, is_secure=False, memory_mib=MEMORY_MIB, disk_mib=DISK_MIB):
    nodes = RoostCluster(count, FLAGS, is_secure=is_secure, autostart=False)
    cleanup.enter_context(nodes)
    return [Machine(nodes, index, cleanup, memory_mib, disk_mib) for index in range(count)]
