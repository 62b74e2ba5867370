#!/usr/bin/env python3
"""Fills a cluster with real memory and disk limits until it rejects writes, and then recovers it.

usage: limits.py [--bin DIR] [--memory MIB] [--disk MIB] [VALUE_SIZE ...]

Needs root, because each node runs in a memory cgroup with its data on a loop device.
"""

import argparse
import concurrent.futures
import contextlib
import hashlib
import itertools
import os
import shutil
import socket
import subprocess
import tempfile
import time
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
IS_CGROUP_V1 = os.path.isdir("/sys/fs/cgroup/memory")
WRITERS = 8


class Rejected(Exception):
    """An error reply."""


class Redis:
    """A minimal Redis client."""

    def __init__(self, port):
        self.socket = socket.create_connection(("127.0.0.1", port), timeout=120)
        self.file = self.socket.makefile("rb")

    def __call__(self, *words):
        words = [word if isinstance(word, bytes) else str(word).encode() for word in words]
        body = b"".join(b"$%d\r\n%s\r\n" % (len(word), word) for word in words)
        self.socket.sendall(b"*%d\r\n" % len(words) + body)
        return self.read()

    def read(self):
        line = self.file.readline()
        if not line:
            raise ConnectionError("connection closed")
        kind, rest = line[:1], line[1:-2]
        if kind == b"-":
            raise Rejected(rest.decode())
        if kind == b"+":
            return rest
        count = int(rest)
        if kind == b":":
            return count
        if count < 0:
            return None
        return [self.read() for _ in range(count)] if kind == b"*" else self.file.read(count + 2)[:-2]


class Machine:
    """A memory cgroup and a small file system, in which one node runs."""

    def __init__(self, number, options, directory, cleanup):
        self.number, self.options, self.port = number, options, options.port + number
        self.log = directory / f"{number}.log"
        self.volume = directory / str(number)
        self.process = None
        image = directory / f"{number}.img"
        self.volume.mkdir()
        subprocess.run(["truncate", "-s", f"{options.disk}M", image], check=True)
        subprocess.run(["mkfs.ext4", "-q", "-m", "0", image], check=True)
        subprocess.run(["mount", "-o", "loop", image, self.volume], check=True)
        cleanup.callback(subprocess.run, ["umount", "-l", self.volume])
        self.cgroup = Path("/sys/fs/cgroup", "memory" * IS_CGROUP_V1, f"{directory.name}-{number}")
        self.cgroup.mkdir()
        cleanup.callback(self.cgroup.rmdir)
        limit_file = "memory.limit_in_bytes" if IS_CGROUP_V1 else "memory.max"
        (self.cgroup / limit_file).write_text(str(options.memory << 20))
        cleanup.callback(self.kill)

    def confined(self, *command):
        return ["sh", "-c", f'echo $$ >{self.cgroup}/cgroup.procs && exec "$@"', "sh", *command]

    def start(self, cluster, machines, *flags):
        peers = ",".join(f"{machine.number}=127.0.0.1:{machine.port}" for machine in machines)
        command = self.confined(
            self.options.bin / "kvd", "--id", str(self.number), "--cluster-id", cluster,
            "--data-dir", self.volume / cluster, "--peers", peers, "--no-busy-poll",
            "--heartbeat-interval", "100ms", "--election-timeout", "1s", *flags)
        with open(self.log, "ab") as log:
            self.process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def kill(self):
        if self.process:
            self.process.kill()
            self.process.wait()

    def peak_mib(self):
        """Returns the node's peak resident memory, and fails if the node has exited."""
        status = self.process.poll()
        assert status is None, f"node {self.number} exited with {status}:\n{self.log.read_text()[-3000:]}"
        lines = Path(f"/proc/{self.process.pid}/status").read_text().splitlines()
        return next(int(line.split()[1]) >> 10 for line in lines if line.startswith("VmHWM"))

    def wait_until(self, *command):
        """Retries a Redis command until it succeeds, and returns its reply."""
        deadline = time.monotonic() + 180
        while True:
            self.peak_mib()
            try:
                return Redis(self.port)(*command)
            except (OSError, Rejected):
                if time.monotonic() > deadline:
                    raise
                time.sleep(0.3)


def batch_keys(batch, size):
    count = max(1, min(250, 500_000 // size))
    return [f"key{batch * count + index:09}" for index in range(count)]


def value_of(key, size):
    return (hashlib.md5(key.encode()).hexdigest().encode() * (size // 32 + 1))[:size]


def write(machines, size, batches):
    """Writes batches through all nodes, and returns the successful ones and the rejections."""
    def run_writer(number):
        client, written = Redis(machines[number % len(machines)].port), []
        for batch in batches:
            pairs = [word for key in batch_keys(batch, size) for word in (key, value_of(key, size))]
            try:
                client("MSET", *pairs)
            except Rejected as error:
                return written, str(error)
            written.append(batch)
        return written, None

    with concurrent.futures.ThreadPoolExecutor(WRITERS) as pool:
        results = list(pool.map(run_writer, range(WRITERS)))
    return [batch for written, _ in results for batch in written], [e for _, e in results if e]


def verify(machine, size, batches):
    assert machine.wait_until("DBSIZE") == len(batches) * len(batch_keys(0, size))
    client = Redis(machine.port)
    for batch in batches[::max(1, len(batches) // 100)]:
        keys = batch_keys(batch, size)
        assert client("MGET", *keys) == [value_of(key, size) for key in keys], f"batch {batch}"


def check(options, size, directory, cleanup):
    machines = [Machine(number, options, directory, cleanup) for number in (1, 2, 3)]
    endpoints = ",".join(f"127.0.0.1:{machine.port}" for machine in machines)
    kvctl = [options.bin / "kvctl", "--endpoints", endpoints]
    start = time.monotonic()

    def report(step, nodes=machines):
        peaks = ", ".join(str(machine.peak_mib()) for machine in nodes)
        print(f"  {time.monotonic() - start:4.0f} s  {step}; peak memory {peaks} MiB", flush=True)

    for machine in machines:
        machine.start("c1", machines, "--bootstrap")
    for machine in machines:
        machine.wait_until("DBSIZE")
    try:
        batches, errors = write(machines, size, itertools.count())
    finally:
        report("filled")
    assert all(error.startswith("OOM storage quota exceeded") for error in errors), errors
    key_count = len(batches) * len(batch_keys(0, size))
    print(f"          {key_count} keys, {key_count * size >> 20} MiB of values: {errors[0]}")

    _, errors = write(machines, size, iter(batches))
    assert not errors, errors
    report("overwrote every key")

    for machine in machines:
        machine.kill()
    for machine in machines:
        machine.start("c1", machines)
    for machine in machines:
        verify(machine, size, batches)
    report("restarted")

    backup = directory / "backup"
    spare = Machine(4, options, directory, cleanup)
    subprocess.run(spare.confined(*kvctl, "backup", backup, "--rate", "200MiB"), check=True)
    spare.start("c2", [spare], "--bootstrap", "--restore", backup)
    verify(spare, size, batches)
    report("restored a backup", [spare])
    spare.kill()

    subprocess.run([*kvctl, "rm", "-r", "redis/", "--yes", "--timeout", "60s"], check=True)
    _, errors = write(machines, size, iter(batches[:len(batches) // 2]))
    assert not errors, errors
    report("deleted every key and wrote half of them again")


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("sizes", type=int, nargs="*", default=[100, 9_000, 1_000_000])
    parser.add_argument("--bin", type=Path, default=ROOT / ".build/release")
    parser.add_argument("--memory", type=int, default=512, help="MiB of memory per node")
    parser.add_argument("--disk", type=int, default=2048, help="MiB of disk per node")
    parser.add_argument("--port", type=int, default=21800)
    options = parser.parse_args()
    for size in options.sizes:
        print(f"values of {size} bytes", flush=True)
        directory = Path(tempfile.mkdtemp(prefix="roost-limits-"))
        with contextlib.ExitStack() as cleanup:
            cleanup.callback(shutil.rmtree, directory)
            try:
                check(options, size, directory, cleanup)
            except Exception:
                for log in sorted(directory.glob("*.log")):
                    print(f"--- {log.name}", *log.read_text().splitlines()[-15:], sep="\n")
                raise
    print("passed")


if __name__ == "__main__":
    main()
