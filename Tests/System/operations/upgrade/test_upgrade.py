"""Upgrades a cluster under load to a build with a new command, rolls it back, and upgrades again.

The new build is made in .build/upgrade from a patched copy of the sources.
"""

import base64
import itertools
import json
import shutil
import struct
import tempfile
import threading
from pathlib import Path

import pytest

from support.native_client import Session, fenced_put, put
from support.node_processes import BIN, REQUEST_ERRORS, ROOT, RoostCluster, spawn, wait_until
from support.programs import run_program

# The edits that a release with a new command and a new flag makes. Kind 11 is a put that appends
# "!", and flag 64 makes a put append "?".
EDITS = [
    ("Program.swift", 'let release = "', 'let release = "9'),
    (
        "Features.swift",
        "current = Features()",
        "current = Features(level: FeatureLevel(release: 2), "
        "additions: [Addition(kind: 11, level: FeatureLevel(release: 2))])",
    ),
    ("CommandKind.swift", "case put = 1\n", "case put = 1\n  case exclaim = 11\n"),
    ("CommandTraits.swift", "case .put:", "case .put, .exclaim:"),
    ("CommandCodec.swift", "case .put, .delete,", "case .exclaim, .put, .delete,"),
    (
        "CommandOperationCodec.swift",
        "    case .delete: self =",
        "    case .exclaim:\n      let put = try Put(decoding: &input)\n"
        "      self = .put(Put(key: put.key, value: put.value + [33], options: put.options))\n"
        "    case .delete: self =",
    ),
    (
        "CommandOperationCodec.swift",
        "    case .put: self = .put(try Put(decoding: &input))",
        """    case .put:
      let flags = try input.read(UInt8.self)
      let newFlag = features.level.release >= 2 ? flags & 64 : 0
      let key = try input.readKey()
      let value = try input.readValue() + (newFlag == 0 ? [] : [63])
      let options = try WriteOptions(flags: flags ^ newFlag, decoding: &input)
      self = .put(Put(key: key, value: value, options: options))""",
    ),
    ("ReplicatedState+Audit.swift", "case .put, .update,", "case .exclaim, .put, .update,"),
]
MALFORMED, UNSUPPORTED, TOO_LARGE, UPGRADE_REQUIRED = 1, 2, 3, 118


def nested(operation):
    """Returns a transaction without comparisons that runs the operation."""
    return b"\7" + struct.pack("<HH", 0, 1) + operation + struct.pack("<H", 0)


def new_requests():
    """Yields each use of an addition, and its error codes before and after the level rises."""
    large = b"k" * 9000
    for operation, code in (
        (b"\x0b" + put(b"operation", b"hello")[1:], 0),
        (b"\x0b" + put(large, b"")[1:], TOO_LARGE),
        (b"\1\x40" + put(b"flag", b"hello")[2:], 0),
        # An old build rejects the flag before it reaches the fence.
        (b"\1\x50" + fenced_put(b"flag", b"", large, 1)[2:], TOO_LARGE),
    ):
        # The leader checks only the outermost kind, and an old one doesn't know it.
        is_new_kind = operation[0] == 11
        yield operation, {UNSUPPORTED, UPGRADE_REQUIRED} if is_new_kind else {MALFORMED}, code
        yield nested(operation), {MALFORMED}, code
        yield nested(nested(operation)), {MALFORMED}, code


def copy_with_edits(directory):
    shutil.rmtree(directory / "Sources", ignore_errors=True)
    shutil.copytree(ROOT / "Sources", directory / "Sources")
    shutil.copy(ROOT / "Package.swift", directory)
    for name, old, new in EDITS:
        [path] = (directory / "Sources").rglob(name)
        text = path.read_text()
        assert text.count(old) == 1, f"{name} doesn't contain {old!r} exactly once"
        path.write_text(text.replace(old, new))


@pytest.fixture
def new():
    """Builds kvd with the edits, and returns the directory that contains it."""
    directory = ROOT / ".build/upgrade"
    copy_with_edits(directory)
    run_program("swift", "build", "--quiet", "--package-path", directory, env={"ROOST_ONLY": "kvd"})
    return directory / ".build/debug"


class MixedCluster(RoostCluster):
    """A cluster in which each node can run another build. kvctl is always the old one."""

    def __init__(self):
        # Frequent snapshots make each build load the other's.
        super().__init__(
            3,
            [
                "--snapshot-threshold",
                "1MiB",
                "--segment-size",
                "16MiB",
                "--election-timeout",
                "1s",
                "--no-busy-poll",
            ],
        )
        self.builds = {}

    def command(self, index):
        return [self.builds.get(index, BIN) / "kvd", *super().command(index)[1:]]

    def stop(self, index):
        process = self.processes.pop(index)
        process.terminate()
        assert process.wait(60) == 0, f"node {index + 1} didn't shut down cleanly"

    def status(self):
        """Waits until no node has a problem, and returns the nodes."""

        def find():
            self.check_running()
            status = json.loads(self.kvctl("status", "-o", "json"))
            return status["failureTolerance"] == 1 and status["nodes"]

        return wait_until(find, "a healthy cluster", ignoring=(AssertionError,))

    def lock(self, *command):
        endpoints = ",".join(self.endpoints)
        process = spawn([BIN / "kvctl", "--endpoints", endpoints, "lock", "job", "--", *command])
        self.cleanup.enter_context(process)
        self.cleanup.callback(process.kill)
        return process

    def check_new_requests(self, level, supported_levels):
        """Sends the additions through each node under each leader, and compares the states."""
        for leader, index in itertools.product(range(3), repeat=2):
            if index == 0:
                self.kvctl("member", "lead", str(leader + 1))
            session = Session(self.endpoints[index])
            for request, early_codes, late_code in new_requests():
                code = struct.unpack_from("<H", session.run(request))[0]
                unexpected = UNSUPPORTED if supported_levels[leader] == 2 else UPGRADE_REQUIRED
                allowed = {late_code} if level == 2 else early_codes - {unexpected}
                assert code in allowed, f"{request[:24]} returned {code} under leader {leader + 1}"
            session.close()
        for index in range(3):
            values = [
                self.call(index, "kv/range", key=base64.b64encode(key).decode()).get("kvs", [{}])[0]
                for key in (b"operation", b"flag")
            ]
            values = [base64.b64decode(entry.get("value", "")) for entry in values]
            assert values == ([b"hello!", b"hello?"] if level == 2 else [b"", b""]), values
            assert "diverged" not in self.log(index).read_text(), f"node {index + 1} diverged"


class Writer(threading.Thread):
    """Writes unique keys through one node, and remembers those that were acknowledged."""

    def __init__(self, cluster, index):
        super().__init__(daemon=True)
        self.cluster, self.index, self.keys, self.stopped = cluster, index, [], threading.Event()
        cluster.cleanup.callback(self.stopped.set)
        self.start()

    def run(self):
        for number in itertools.count():
            key = base64.b64encode(f"load/{self.index}/{number}".encode()).decode()
            try:
                self.cluster.call(self.index, "kv/put", key=key, value="eHh4" * 1000)
                self.keys.append(key)
            except REQUEST_ERRORS:
                self.stopped.wait(0.05)
            if self.stopped.is_set():
                return

    def wait_for_writes(self, count=150):
        goal = len(self.keys) + count
        wait_until(lambda: len(self.keys) >= goal, f"writes through node {self.index + 1}")


def test_edits_of_next_release_apply_to_sources(cleanup):
    copy_with_edits(Path(cleanup.enter_context(tempfile.TemporaryDirectory())))


@pytest.mark.nightly
@pytest.mark.requires("swift")
def test_upgrade_and_rollback_keep_writes_and_locks(new, cleanup):
    cluster = cleanup.enter_context(MixedCluster())
    held, stolen = cluster.home / "held", cluster.home / "stolen"
    holder = cluster.lock("sh", "-c", f"touch {held}; while [ -e {held} ]; do sleep 0.1; done")
    wait_until(held.exists, "the lock")
    waiter = cluster.lock("touch", stolen)
    writers = [Writer(cluster, index) for index in range(3)]

    def expect(level, supported_levels):
        """Checks the cluster under load."""

        def levels():
            return [
                (node.get("featureLevel"), node.get("supportedFeatureLevel"))
                for node in cluster.status()
            ]

        wait_until(
            lambda: levels() == [(level, each) for each in supported_levels],
            f"level {level} on nodes that support {supported_levels}",
        )
        cluster.check_new_requests(level, supported_levels)
        for writer in writers:
            writer.wait_for_writes()
        assert holder.poll() is None and not stolen.exists(), "the lock was lost"

    def install(build, name):
        for index in range(3):
            cluster.stop(index)
            cluster.builds[index] = build
            cluster.start(index)
            supported = [2 if cluster.builds.get(each) == new else 1 for each in range(3)]
            expect(1, supported)
        print(f"{name}: {sum(len(writer.keys) for writer in writers)} writes so far", flush=True)

    cluster.kvctl("upgrade", "hold")
    install(new, "upgraded")
    install(BIN, "rolled back")
    install(new, "upgraded again")
    cluster.kvctl("upgrade", "finish", "--yes")
    expect(2, [2, 2, 2])

    cluster.stop(0)
    cluster.builds[0] = BIN
    cluster.start(0)
    assert cluster.processes.pop(0).wait(60) != 0, "the old build ran at the new level"
    cluster.builds[0] = new
    cluster.start(0)
    expect(2, [2, 2, 2])

    for writer in writers:
        writer.stopped.set()
        writer.join()
    acknowledged = {key for writer in writers for key in writer.keys}
    for index in range(3):
        entries = cluster.call(
            index, "kv/range", key="bG9hZC8=", range_end="bG9hZDA=", keys_only=True
        )["kvs"]
        lost = acknowledged - {entry["key"] for entry in entries}
        assert not lost, f"node {index + 1} lost {len(lost)} acknowledged writes"
    held.unlink()
    assert holder.wait(60) == 0 and waiter.wait(60) == 0 and stolen.exists()
