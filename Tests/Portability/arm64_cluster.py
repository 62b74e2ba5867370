#!/usr/bin/env python3
"""Runs x86-64 members and emulated arm64 members in one cluster, with TLS and authentication.

usage: arm64_cluster.py SDK ARM64_BIN_DIR

`.ci/run arm64` creates both directories. Needs qemu-user.
"""

import base64
import json
import shlex
import ssl
import sys
import tempfile
from pathlib import Path

sys.dont_write_bytecode = True
sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "Interop/support"))

import resp
from node_processes import BIN, RoostCluster, wait_until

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


def write_launchers(directory, sdk, bin_dir):
    for name in ("kvd", "kvctl"):
        command = ["qemu-aarch64", "-cpu", "neoverse-n1", "-L", str(sdk), str(bin_dir / name)]
        (directory / name).write_text(f'#!/bin/sh\nexec {shlex.join(command)} "$@"\n')
        (directory / name).chmod(0o755)


def check_replication(cluster, x86, arm):
    cluster.admin(arm, "member", "lead", "2")
    cluster.write(arm, make_keys(1))
    # `kvctl lock` executes itself, which fails under QEMU without binfmt_misc.
    cluster.bin_dir = x86
    fence = cluster.kvctl("lock", "job", "--timeout", "120s", "--", "printenv", "ROOST_FENCE")
    assert fence == "1\n", fence
    cluster.verify(x86, make_keys(1))


def check_other_protocols(cluster, x86, arm):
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
    assert results[0] == results[1] and results[0][1] == b"-61", results
    cluster.verify(x86, make_keys(1))


def check_failover(cluster, x86, arm):
    cluster.admin(x86, "member", "lead", "2")
    cluster.kill(1)
    cluster.leader()
    cluster.write(x86, make_keys(2))
    cluster.start(1)
    cluster.verify(arm, make_keys(2))


def check_exchanged_directories(cluster, x86, arm):
    for _ in range(3):
        cluster.admin(x86, "put", "padding", "-", stdin="x" * 400_000)
    for index in range(3):
        wait_until(lambda: list(cluster.data(index).glob("*.snapshot")), "a snapshot")
    for index in range(3):
        cluster.kill(index)
    cluster.member_programs = [arm, x86, x86]
    for index in range(3):
        cluster.start(index)
    cluster.verify(x86, make_keys(2))


def check_exchanged_backups(cluster, x86, arm):
    backup = cluster.home / "backup"
    cluster.admin(x86, "member", "lead", "2")
    cluster.admin(x86, "backup", "create", backup, "--endpoints", cluster.endpoints[1])
    for programs in (arm, x86):
        with MixedCluster([programs] * 3, init_flags=["--restore", backup]) as restored:
            restored.verify(programs, make_keys(2))
            backup.unlink()
            restored.admin(programs, "backup", "create", backup)


def main():
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    with tempfile.TemporaryDirectory() as launchers:
        x86, arm = BIN.resolve(), Path(launchers)
        write_launchers(arm, *(Path(path).resolve() for path in sys.argv[1:]))
        with MixedCluster([x86, arm, arm]) as cluster:
            for check in (
                check_replication,
                check_other_protocols,
                check_failover,
                check_exchanged_directories,
                check_exchanged_backups,
            ):
                check(cluster, x86, arm)
                print(f"{check.__name__}: passed", flush=True)


if __name__ == "__main__":
    main()
