"""A light load through every protocol, which records its history."""

import collections
import contextlib
import itertools
import json
import random
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import roost

from support.node_processes import spawn, wait_until

from .checks import DONE, REJECTED, UNKNOWN, Call, Change, check_history
from .clients import FAILURES, PREFIX, PROTOCOLS, Rejected

KEYS = [f"{PREFIX}{number}" for number in range(8)]
VALUE_BYTES = 4000
CALL_INTERVAL = 0.05
CALLS_PER_CONNECTION = 50


def value_of(tag):
    return tag.ljust(VALUE_BYTES, ".").encode()


def tag_of(value):
    tag = value.decode().rstrip(".")
    assert value == value_of(tag), f"corrupt value: {value}"
    return tag


class Workload:
    def __init__(self, account, kvctl):
        self.account, self.kvctl, self.stopping = account, kvctl, threading.Event()
        self.tags = map(str, itertools.count())
        self.calls, self.fenced_writes = [], []
        # A daemon thread fills each list for the whole run. If it fails, the list falls behind.
        self.changes = {"HTTP": [], "kvctl": []}
        self.client = account.python_client(timeout=60)
        start = self.client.list(PREFIX).revision + 1
        for follow in self.follow_with_http, self.follow_with_kvctl:
            threading.Thread(target=follow, args=(start,), daemon=True).start()

    def follow_with_http(self, start):
        for event in self.client.watch(PREFIX, start_revision=start):
            change = Change(event.revision, event.key.decode(), event.version, tag_of(event.value))
            self.changes["HTTP"].append(change)

    def follow_with_kvctl(self, start):
        command = [self.kvctl, "watch", "--prefix", PREFIX, "--from", start, "-o", "jsonl"]
        command += ["--endpoints", ",".join(self.account.endpoints)]
        command += [f"--tls-{name}={path}" for name, path in self.account.tls._asdict().items()]
        for event in map(json.loads, spawn(command, stdout=subprocess.PIPE).stdout):
            tag = tag_of(event["value"].encode())
            change = Change(event["revision"], event["key"], event["version"], tag)
            self.changes["kvctl"].append(change)

    @contextlib.contextmanager
    def running(self):
        self.stopping.clear()
        with ThreadPoolExecutor(len(PROTOCOLS) + 2) as pool:
            workers = [pool.submit(self.use_keys, protocol) for protocol in PROTOCOLS]
            workers += [pool.submit(self.use_lock) for _ in range(2)]
            try:
                yield
            finally:
                self.stopping.set()
                # A worker's failure explains any timeout that it caused.
                for worker in workers:
                    worker.result()

    def shuffled_account(self):
        endpoints = self.account.endpoints
        return self.account._replace(endpoints=random.sample(endpoints, len(endpoints)))

    def use_keys(self, protocol):
        while not self.stopping.wait(0.2):
            with (
                contextlib.suppress(*FAILURES),
                contextlib.closing(protocol(self.shuffled_account())) as client,
            ):
                for _ in range(CALLS_PER_CONNECTION):
                    random.choice([self.read, self.write])(client, random.choice(KEYS))
                    time.sleep(CALL_INTERVAL)

    def read(self, client, key):
        start, value = time.monotonic(), client.get(key)
        tag = None if value is None else tag_of(value)
        self.calls.append(Call(type(client).__name__, False, key, tag, start, time.monotonic()))

    def write(self, client, key):
        start, tag, outcome = time.monotonic(), next(self.tags), UNKNOWN
        try:
            client.put(key, value_of(tag))
            outcome = DONE
        except Rejected:
            outcome = REJECTED
            raise
        finally:
            name = type(client).__name__
            self.calls.append(Call(name, True, key, tag, start, time.monotonic(), outcome))

    def use_lock(self):
        """Writes keys that expire, which are never used again, under a contended lock."""
        while not self.stopping.wait(0.1):
            with (
                contextlib.suppress(roost.Unavailable, roost.LockBusy, roost.LockLost),
                self.shuffled_account().python_client() as client,
                client.lock("app/lock", ttl=5, wait=10) as lock,
            ):
                for _ in range(3):
                    revision = client.put(f"app/expiring/{next(self.tags)}", "", ttl=10, lock=lock)
                    self.fenced_writes.append((revision, lock.fence))
                    time.sleep(0.2)

    def wait_for_progress(self):
        """Waits until every protocol has completed a write, and a lock holder has too."""
        call_count, fenced_count = len(self.calls), len(self.fenced_writes)

        def writers():
            calls = self.calls[call_count:]
            return {call.protocol for call in calls if call.is_write and call.outcome == DONE}

        wait_until(lambda: len(writers()) == len(PROTOCOLS), "a write through each protocol")
        wait_until(lambda: len(self.fenced_writes) > fenced_count, "a fenced write")

    def check(self):
        """Reads every key from every node with every protocol, and checks the whole history."""
        for protocol, endpoint in itertools.product(PROTOCOLS, self.account.endpoints):
            account = self.account._replace(endpoints=[endpoint])
            with contextlib.closing(protocol(account)) as client:
                for key in KEYS:
                    self.read(client, key)
        latest = max(entry.revision for entry in self.client.list(PREFIX).entries.values())
        for name, changes in self.changes.items():
            wait_until(lambda: changes and changes[-1].revision >= latest, f"the {name} watch")
            check_history(self.calls, changes)
        fences = [fence for _, fence in sorted(self.fenced_writes)]
        assert fences == sorted(fences), "the fenced writes of two holders are interleaved"

    def summary(self):
        counts = collections.Counter((call.protocol, call.outcome) for call in self.calls)
        parts = [f"{count} {name} {outcome}" for (name, outcome), count in sorted(counts.items())]
        return f"{', '.join(parts)}, {len(self.fenced_writes)} fenced writes"
