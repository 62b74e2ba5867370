"""Runs x86-64 members and emulated arm64 members in one cluster, with TLS and authentication.

`.ci/run arm64` installs the SDK and builds the arm64 programs.
"""

import base64
import json
import shlex
import ssl

import pytest

from support import resp
from support.node_processes import BIN, ROOT, RoostCluster, wait_until
from support.prerequisites import require_file, require_installed

pytestmark = [pytest.mark.nightly, pytest.mark.requires("qemu-aarch64")]

FLAGS = [
    *("--segment-size", "16MiB", "--snapshot-threshold", "1MiB"),
    # An emulated debug build is slow.
    *("--election-timeout", "3s", "--heartbeat-interval", "300ms", "--no-busy-poll"),
]
# The results depend on floating-point arithmetic, the sign of NaN, and the sign of C's `char`.
SCRIPT = """
    local numbers = string.format('%.17g %.17g %s', 2 ^ 0.3, math.log(7), tostring(0 / 0))
    return {numbers, (struct.unpack('b', 'é')), redis.sha1hex('é')}
"""


class MixedCluster(RoostCluster):
    """Three members, each of which runs the programs in its entry of `member_programs`."""

    def __init__(self, member_programs, **options):
        super().__init__(3, FLAGS, member_programs[0], is_secure=True, **options)
        self.member_programs = member_programs

    def command(self, index):
        return [self.member_programs[index] / "kvd", *super().command(index)[1:]]

    def admin(self, programs, *arguments, stdin=""):
        self.bin_dir = programs
        return self.kvctl(*arguments, "--timeout", "120s", stdin=stdin)

    def write(self, programs, keys):
        rows = (json.dumps({"key": key, "value": value}) + "\n" for key, value in keys.items())
        self.admin(programs, "import", "-", stdin="".join(rows))

    def verify(self, programs, keys):
        """Checks that all members have the same state, which includes `keys`."""

        def members_agree():
            # kvctl compares the state hashes of the members that have applied the same entries.
            status = json.loads(self.admin(programs, "status", "-o", "json"))
            indexes = {node.get("appliedIndex") for node in status["nodes"]}
            return len(indexes) == 1 and status["summary"] == "All three nodes agree."

        self.wait_until_ready()
        # `kvctl status` fails while the emulated members are too slow to answer it.
        wait_until(members_agree, "the members to agree", ignoring=[AssertionError])
        # The majority repairs a member that differs, after which only the logs show it.
        for index in self.processes:
            assert " error " not in self.log(index).read_text(), f"node {index + 1} logged an error"
        rows = map(json.loads, self.admin(programs, "export", "data/").splitlines())
        assert {row["key"]: row["value"] for row in rows} == keys


def make_keys(generation):
    """Returns values with many lengths and with high bits, which exercise the checksums."""
    return {f"data/é{number}": f"{generation}ÿ" * number**2 for number in range(1, 60)}


@pytest.fixture
def x86():
    return BIN.resolve()


@pytest.fixture
def arm(tmp_path):
    """A directory of scripts that run the arm64 programs under QEMU."""
    sdk = require_installed("arm64-sdk")
    for name in ("kvd", "kvctl"):
        program = require_file(ROOT / ".build/arm64/debug" / name, "`.ci/run arm64` builds it")
        command = ["qemu-aarch64", "-cpu", "neoverse-n1", "-L", str(sdk), str(program.resolve())]
        (tmp_path / name).write_text(f'#!/bin/sh\nexec {shlex.join(command)} "$@"\n')
        (tmp_path / name).chmod(0o755)
    return tmp_path


@pytest.fixture
def cluster(cleanup, x86, arm):
    """One x86-64 member and two arm64 members, of which the first leads, with some keys."""
    cluster = cleanup.enter_context(MixedCluster([x86, arm, arm]))
    cluster.admin(arm, "member", "lead", "2")
    cluster.write(arm, make_keys(1))
    return cluster


def use_lock(cluster, x86):
    # `kvctl lock` executes itself, which fails under QEMU without binfmt_misc.
    cluster.bin_dir = x86
    fence = cluster.kvctl("lock", "job", "--timeout", "120s", "--", "printenv", "ROOST_FENCE")
    assert fence == "1\n"


def use_other_protocols(cluster):
    context = ssl.create_default_context(cafile=cluster.tls.ca)
    context.load_cert_chain(cluster.tls.certificate, cluster.tls.key)
    results = []
    for index in (0, 1):
        redis = resp.Connection(cluster.ports[index], tls=context)
        results.append([reply.value for reply in redis.call("EVAL", SCRIPT, 0)])
        assert float(redis.call("ZINCRBY", "scores", 0.25, "é")) == 0.25 * (index + 1)
        redis.close()
        text = base64.b64encode(f"etcd/é{index}".encode()).decode()
        cluster.call(index, "kv/put", key=text, value=text)
        assert cluster.call(1 - index, "kv/range", key=text)["kvs"][0]["value"] == text
    assert results[0] == results[1]
    assert results[0][1] == b"-61"


def add_history(cluster, x86):
    """Adds other kinds of state, replaces the keys, and waits for each node's snapshot."""
    use_lock(cluster, x86)
    use_other_protocols(cluster)
    cluster.write(x86, make_keys(2))
    for _ in range(3):
        cluster.admin(x86, "put", "padding", "-", stdin="x" * 400_000)
    for index in range(3):
        wait_until(lambda: list(cluster.data(index).glob("*.snapshot")), "a snapshot")


def test_arm64_leader_replicates_keys_and_locks(cluster, x86):
    use_lock(cluster, x86)
    cluster.verify(x86, make_keys(1))


def test_architectures_agree_on_redis_and_etcd_requests(cluster, x86):
    use_other_protocols(cluster)
    cluster.verify(x86, make_keys(1))


def test_arm64_leader_rejoins_after_failover(cluster, x86, arm):
    use_lock(cluster, x86)
    use_other_protocols(cluster)
    cluster.admin(x86, "member", "lead", "2")
    cluster.kill(1)
    cluster.leader()
    cluster.write(x86, make_keys(2))
    cluster.start(1)
    cluster.verify(arm, make_keys(2))


def test_architectures_exchange_data_directories(cluster, x86, arm):
    add_history(cluster, x86)
    for index in range(3):
        cluster.kill(index)
    cluster.member_programs = [arm, x86, x86]
    for index in range(3):
        cluster.start(index)
    cluster.verify(x86, make_keys(2))


def test_architectures_exchange_backups(cluster, x86, arm):
    add_history(cluster, x86)
    # The x86-64 member creates the first backup.
    backup = cluster.home / "backup"
    cluster.admin(x86, "member", "lead", "1")
    cluster.admin(x86, "backup", "create", backup, "--endpoints", cluster.endpoints[0])
    for programs in (arm, x86):
        with MixedCluster([programs] * 3, init_flags=["--restore", backup]) as restored:
            restored.verify(programs, make_keys(2))
            backup.unlink()
            restored.admin(programs, "backup", "create", backup)
