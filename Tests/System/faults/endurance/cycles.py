"""The faults, idle periods, and measurements of the endurance test."""

import collections
import contextlib
import os
import random
import re
import time
from pathlib import Path

from support.node_processes import RoostCluster, TLSFiles, wait_until

from .clients import PREFIX, Account
from .workload import Workload

CYCLES = 12
# The indexes of the nodes that run from start to finish, and of the one that doesn't.
LONG_LIVED, RESTARTED = (0, 1), 2
# With these sizes, the log and the history reach their steady state in the first cycles.
FLAGS = ["--no-busy-poll", "--segment-size", "16MiB", "--snapshot-threshold", "8MiB"]
HISTORY_SIZE = "8MiB"


def report(message):
    print(time.strftime("%H:%M:%S"), message, flush=True)


def disk_kibibytes(directory):
    blocks = 0
    for path in directory.rglob("*"):
        # Even an idle node replaces files.
        with contextlib.suppress(FileNotFoundError):
            blocks += path.stat().st_blocks
    return blocks // 2


class Endurance:
    def __init__(self, nodes, cycle_seconds):
        self.nodes, self.cycle_seconds, self.start = nodes, cycle_seconds, time.monotonic()
        self.nodes.admin("setting", "set", "history-size", HISTORY_SIZE)
        self.nodes.admin("user", "set", "app", f"write {PREFIX}", "write app/", "lock app/")
        nodes.kvctl("setup", "--client", "app")
        files = (nodes.setup / f"clients/app.{extension}" for extension in ("pem", "key"))
        self.account = Account(nodes.endpoints, TLSFiles(nodes.tls.ca, *files))
        self.workload = Workload(self.account, nodes.bin_dir / "kvctl")
        self.samples = collections.defaultdict(list)
        self.backup = nodes.home / "backup.roost"

    def sleep_until(self, cycles):
        time.sleep(max(self.start + cycles * self.cycle_seconds - time.monotonic(), 0))

    def run_cycle(self, number):
        faults = [self.kill, self.restart, self.freeze, self.partition]
        procedures = {2: [self.nodes.rotate_certificates], 4: [self.replace_member]}
        with self.workload.running():
            for action in random.sample(faults, len(faults)) + procedures.get(number, []):
                report(f"cycle {number + 1}: {action.__name__}")
                action()
                self.nodes.wait_until_ready()
                self.workload.wait_for_progress()
            self.nodes.admin("backup", "create", self.backup)
            self.nodes.kvctl("backup", "check", self.backup)
            self.sleep_until(number + 0.3)
        self.idle(number)
        self.measure()
        self.workload.check()

    def choose_role(self, index):
        """Makes a node the leader in half of the cases, and returns its index."""
        leader = random.choice([index, (index + 1) % 3])
        self.nodes.lead(leader)
        return index

    def outage(self):
        time.sleep(random.uniform(0.5, self.cycle_seconds / 40))

    def kill(self):
        self.nodes.kill(self.choose_role(RESTARTED))
        self.outage()
        self.nodes.start(RESTARTED)

    def restart(self):
        self.nodes.stop(self.choose_role(RESTARTED))
        self.nodes.start(RESTARTED)

    def freeze(self):
        with self.nodes.freezing(self.choose_role(random.randrange(3))):
            self.outage()

    def partition(self):
        with self.nodes.isolating(self.choose_role(random.randrange(3))):
            self.outage()

    def replace_member(self):
        self.nodes.wipe(RESTARTED)
        self.nodes.start(RESTARTED)
        log = self.nodes.log(RESTARTED)
        wait_until(lambda: "member replace" in log.read_text(), "the empty member")
        self.nodes.admin("member", "replace", str(RESTARTED + 1), "--yes")

    def idle(self, number):
        """Sends no requests for the rest of the cycle, and checks what had to happen meanwhile."""
        client = self.workload.client
        client.put("app/lasting", "", ttl=self.cycle_seconds + 300)
        client.put("app/expiring/last", "", ttl=5)
        time.sleep(20)
        # The nodes' hourly checks fall at the end of the sixth and the twelfth cycle.
        if (number + 1) % (CYCLES // 2) == 0:
            self.await_scrub(LONG_LIVED[number * 2 // CYCLES])
        self.sleep_until(number + 1)
        keys = list(client.list("app/").entries)
        assert keys == [b"app/lasting"], f"wrong keys after an idle period: {keys}"

    def await_scrub(self, index):
        """Damages a snapshot, which only a scrub reads while the cluster is idle."""
        snapshot = max(self.nodes.data(index).glob("*.snapshot"))
        with open(snapshot, "r+b") as file:
            file.seek(snapshot.stat().st_size // 2)
            file.write(b"damage")
        message, log = f"replaced damaged file {snapshot.name}", self.nodes.log(index)
        wait_until(lambda: message in log.read_text(), "a scrub", self.cycle_seconds + 120)
        report(f"node {index + 1} repaired {snapshot.name}")

    def measure(self):
        """Records the kernel's figures for each node."""
        self.nodes.check_running()
        for index, process in sorted(self.nodes.processes.items()):
            directory = Path(f"/proc/{process.pid}")
            status = dict(re.findall(r"(\w+):\s+(\d+)", (directory / "status").read_text()))
            usage = {
                "memory KiB": int(status["RssAnon"]) + int(status["VmSwap"]),
                "descriptors": len(os.listdir(directory / "fd")),
                "threads": int(status["Threads"]),
                "disk KiB": disk_kibibytes(self.nodes.data(index)),
            }
            report(f"node {index + 1}: {usage}")
            for name, value in usage.items():
                # Only the disk keeps anything across a restart.
                if index in LONG_LIVED or name == "disk KiB":
                    self.samples[index, name].append(value)

    def check_restore(self):
        self.nodes.admin("backup", "create", self.backup)
        query = "get", "--prefix", PREFIX, "-o", "jsonl"
        init_flags = ["--restore", self.backup]
        with RoostCluster(1, FLAGS, self.nodes.bin_dir, init_flags=init_flags) as restored:
            keys = restored.kvctl(*query, "--endpoints", f"unix:{restored.data(0)}/admin.socket")
        assert keys and keys == self.nodes.admin(*query), "the backup has other keys"

    def check_logs(self):
        for index in range(3):
            text = self.nodes.log(index).read_text()
            assert "diverge" not in text, f"node {index + 1} reported a divergence"
            damaged = text.count("damaged file:")
            assert damaged == (index in LONG_LIVED), f"node {index + 1}: {damaged} damaged files"
