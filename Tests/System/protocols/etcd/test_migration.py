"""Moves data from real etcd to Roost and back.

To test another etcd version, put its programs first on the PATH.
"""

import base64
import contextlib
import hashlib
import json
import os
import shutil
import urllib.request
from pathlib import Path
from typing import NamedTuple

import pytest

from support.node_processes import (
    BIN,
    STABLE_LEADER,
    EtcdCluster,
    RoostCluster,
    TLSFiles,
    free_port,
)
from support.programs import run

from ..helpers import ETCDCTL

pytestmark = pytest.mark.requires("etcd", "etcdctl")

# Before etcd 3.5, etcdctl had the commands for snapshot files.
ETCDUTL = "etcdutl" if shutil.which("etcdutl") else "etcdctl"
ETCD_FLAGS = ["--heartbeat-interval=20", "--election-timeout=200"]
EVERYTHING = {"key": "AA==", "range_end": "AA=="}


def encode(data):
    return base64.b64encode(data if isinstance(data, bytes) else data.encode()).decode()


class Server:
    """One member of an etcd or Roost cluster."""

    def __init__(self, cluster, index):
        self.cluster, self.index = cluster, index
        self.address, self.log = cluster.endpoints[index], cluster.log(index)

    def call(self, method, **fields):
        """Calls the JSON gateway and returns the first message or the error."""
        status, body = self.cluster.request(self.index, method, **fields)
        return json.loads(body) if status == 200 else {"error": body}

    def put(self, key, value="v", **fields):
        response = self.call("kv/put", key=encode(key), value=encode(value), **fields)
        return int(response["header"]["revision"])

    def contents(self):
        """Returns the revision, the keys, and the granted TTL of each lease."""
        response = self.call("kv/range", **EVERYTHING)
        leases = [lease["ID"] for lease in self.call("lease/leases").get("leases", [])]
        ttls = {id: self.call("lease/timetolive", ID=id)["grantedTTL"] for id in leases}
        return int(response["header"]["revision"]), response.get("kvs", []), ttls

    def ctl(self, *args, status=0):
        return run(*ETCDCTL, "--endpoints", self.address, *args, status=status)

    def save(self, path):
        self.ctl("snapshot", "save", path)
        return path


@contextlib.contextmanager
def start_etcd(snapshot=None, secure_url=None, flags=()):
    with EtcdCluster(1, [*ETCD_FLAGS, *flags], autostart=False) as cluster:
        if snapshot:
            run(ETCDUTL, "snapshot", "status", snapshot)
            run(ETCDUTL, "snapshot", "restore", snapshot, *cluster.member_flags(0))
        if secure_url:
            cluster.flags.append(f"--listen-client-urls=http://{cluster.endpoints[0]},{secure_url}")
        cluster.start(0)
        cluster.wait_until_ready()
        yield Server(cluster, 0)


@contextlib.contextmanager
def start_roost(snapshot, *flags, size=1):
    """Restores a snapshot with `kvctl init`."""
    init_flags = ["--restore", snapshot, *flags]
    flags = STABLE_LEADER if size > 1 else []
    with RoostCluster(size, flags, init_flags=init_flags) as cluster:
        yield [Server(cluster, index) for index in range(size)]


def check_compacted(server, revision):
    response = server.call("kv/range", revision=revision, **EVERYTHING)
    assert "compacted" in response.get("error", ""), response
    assert "compacted" in server.ctl("watch", "--prefix", "", f"--rev={revision}", status=None)


def check_watch_from_restored_revision(server, revision):
    request = json.dumps({"create_request": {**EVERYTHING, "start_revision": revision}})
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(
        f"http://{server.address}/v3/watch", request.encode(), 120
    ) as stream:
        created, changes = (json.loads(stream.readline())["result"] for _ in range(2))
    kinds = {event.get("type") for event in changes.get("events", [])}
    assert created["created"] and kinds == {"DELETE"}, changes


def populate(etcd):
    """Writes keys of many sizes and histories, and ends with a deletion that is compacted."""
    etcd.call("lease/grant", ID=7, TTL=600)
    lease = etcd.call("lease/grant", TTL=900)["ID"]
    for batch in range(12):
        etcd.call(
            "kv/txn",
            success=[
                {
                    "request_put": {
                        "key": encode(f"k/{(batch * 70 + n) * 37 % 700}"),
                        "value": encode(os.urandom(n * n // 3)),
                    }
                }
                for n in range(100)
            ],
        )
    etcd.put("large", os.urandom(200_000), lease=lease)
    etcd.put(b"\0\xff", "", lease=7)
    etcd.put("x" * 9000)
    etcd.call("kv/deleterange", key=encode("x"), range_end=encode("y"))
    etcd.call("kv/deleterange", key=encode("k/1"), range_end=encode("k/2"))


class Snapshots(NamedTuple):
    """Snapshots of one etcd server, and the contents of the two that aren't empty."""

    empty: Path
    uncompacted: Path
    compacted: Path
    contents: tuple


@pytest.fixture(scope="module")
def snapshots(tmp_path_factory):
    directory = tmp_path_factory.mktemp("snapshots")
    with start_etcd() as etcd:
        empty = etcd.save(directory / "empty.db")
        populate(etcd)
        contents = etcd.contents()
        uncompacted = etcd.save(directory / "uncompacted.db")
        etcd.call("kv/compaction", revision=contents[0], physical=True)
        return Snapshots(empty, uncompacted, etcd.save(directory / "compacted.db"), contents)


@pytest.fixture(scope="module")
def exports(snapshots, tmp_path_factory):
    """The contents of an imported cluster after some changes, and snapshots from two nodes."""
    directory = tmp_path_factory.mktemp("exports")
    with start_roost(snapshots.uncompacted, size=3) as nodes:
        nodes[2].put("k/5", "changed")
        nodes[0].call("kv/deleterange", key=encode("k/6"))
        contents = nodes[1].contents()
        return contents, [node.save(directory / f"{node.index}.db") for node in nodes[:2]]


def test_imports_empty_snapshot(snapshots):
    with start_roost(snapshots.empty) as [roost]:
        assert roost.contents() == (1, [], {})
        assert roost.put("a") == 2


def test_imports_snapshot_with_bumped_revision(snapshots):
    revision, *rest = snapshots.contents
    with start_roost(snapshots.compacted, "--bump-revision=1000") as [roost]:
        assert roost.contents() == (revision + 1000, *rest)
        check_compacted(roost, revision + 1)


def test_imports_snapshot_into_three_nodes_at_same_revision(snapshots):
    revision = snapshots.contents[0]
    with start_roost(snapshots.uncompacted, size=3) as nodes:
        for node in nodes:
            assert node.contents() == snapshots.contents, node.address
        assert "--bump-revision" in nodes[0].log.read_text(), "no warning about the revision"
        check_compacted(nodes[1], revision - 1)
        check_watch_from_restored_revision(nodes[1], revision)
        assert nodes[2].put("k/5", "changed") == revision + 1


def test_exports_snapshot_to_roost_and_then_to_etcd(exports, tmp_path):
    expected, files = exports
    with start_roost(files[0]) as [roost]:
        contents = roost.contents()
        assert contents[0] > expected[0] + 10**9
        assert contents[1:] == expected[1:]
        # No key has this cluster's revision.
        restored = roost.save(tmp_path / "restored.db")
    status = json.loads(run(ETCDUTL, "snapshot", "status", restored, "-w=json").splitlines()[-1])
    assert status["revision"] == contents[0]
    with start_etcd(restored) as etcd:
        assert etcd.contents() == contents
        etcd.ctl("compaction", "--physical", str(etcd.put("a")))


def test_exports_snapshot_to_etcd_and_imports_it_again(exports, tmp_path):
    expected, files = exports
    with start_etcd(files[1]) as etcd:
        assert etcd.contents() == expected
        check_compacted(etcd, expected[0] - 1)
        # Compaction makes etcd rebalance the pages that Roost wrote.
        etcd.call("kv/deleterange", key=encode("k/"), range_end=encode("k0"))
        etcd.call("kv/compaction", revision=etcd.put("last"), physical=True)
        expected = etcd.contents()
        again = etcd.save(tmp_path / "again.db")
    with start_roost(again) as [roost]:
        assert roost.contents() == expected


def flip_bit(data):
    flipped = bytearray(data)
    flipped[len(data) // 2] ^= 1
    return flipped


@pytest.mark.parametrize(
    ("damage", "message"),
    [
        pytest.param(flip_bit, "checksum mismatch", id="flipped-bit"),
        pytest.param(lambda data: data[:8192], "truncated", id="truncated"),
        pytest.param(lambda data: data[:-32], "no checksum", id="no-checksum"),
        pytest.param(lambda data: b"", "not a Roost backup or an etcd snapshot", id="empty"),
    ],
)
def test_rejects_damaged_snapshot(snapshots, damage, message, tmp_path):
    damaged = tmp_path / "damaged.db"
    damaged.write_bytes(damage(snapshots.compacted.read_bytes()))
    with RoostCluster(1, autostart=False) as cluster:
        assert message in run(*cluster.command(0), "--restore", damaged, status=None)
        assert not list(cluster.data(0).glob("*.snapshot*"))


def issue_certificate(directory, name, issuer):
    """Returns the files for a user or server. An issuer's own certificate is self-signed."""
    files = TLSFiles(
        *(directory / file for file in (f"{issuer}.crt", f"{name}.crt", f"{name}.key"))
    )
    command = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes".split()
    command += ["-subj", f"/CN={name}", "-addext", "subjectAltName=IP:127.0.0.1"]
    if name != issuer:
        command += ["-CA", files.ca, "-CAkey", directory / f"{issuer}.key"]
        command += ["-addext", "basicConstraints=CA:FALSE"]
    run(*command, "-keyout", files.key, "-out", files.certificate)
    return files


def secure_etcdctl(endpoint, files):
    tls = f"--cacert={files.ca}", f"--cert={files.certificate}", f"--key={files.key}"
    return [*ETCDCTL, f"--endpoints=https://{endpoint}", *tls]


def check_clients(cluster, files):
    """Runs the clients of etcd's users, which must get the same results from both systems."""

    def ctl(identity, *args, user=None, status=0):
        command = secure_etcdctl(cluster.endpoints[-1], files[identity])
        return run(*command, *([f"--user={user}"] if user else []), *args, status=status)

    for identity, user, own, other in [
        ("node", "app:secret", "/app/", "/web/"),
        ("node", "web:secret", "/web/", "/app/"),
        ("batch", None, "/app/", "/web/"),
    ]:
        ctl(identity, "put", own + "key", "value", user=user)
        assert "value" in ctl(identity, "get", "--prefix", own, user=user)
        assert "permission denied" in ctl(identity, "get", other, user=user, status=1)
        ctl(identity, "member", "list", user=user)
        ctl(identity, "endpoint", "status", user=user)
    ctl("node", "get", "--prefix", "/shared/", user="web:secret")
    for denied in ["put /shared/a b", "get /inbox/a", "get /flag2"]:
        assert "permission denied" in ctl("node", *denied.split(), user="web:secret", status=1)
    assert "authentication failed" in ctl("node", "get", "a", user="app:x", status=None)
    ctl("writers", "get", "/app/key", status=1)
    ctl("node", "put", "a", "v", user="root:secret")
    return ctl


def save_etcd_with_users(files, snapshot):
    flags = [*ETCD_FLAGS, "--bcrypt-cost=4"]
    with EtcdCluster(1, flags, tls=files["node"], autostart=False) as etcd:
        etcd.start(0)
        for args in [
            "user add root:secret",
            "user grant-role root root",
            "role add writers",
            "role grant-permission writers --prefix readwrite /app/",
            "role add web",
            "role grant-permission web --prefix readwrite /web/",
            "role grant-permission web --prefix read /shared/",
            "role grant-permission web --prefix write /inbox/",
            "role grant-permission web read /flag",
            "user add app:secret",
            "user grant-role app writers",
            "user add web:secret",
            "user grant-role web web",
            "user add batch --no-password",
            "user grant-role batch writers",
            "auth enable",
        ]:
            run(*secure_etcdctl(etcd.endpoints[0], files["node"]), *args.split())
        ctl = check_clients(etcd, files)
        ctl("node", "snapshot", "save", snapshot, user="root:secret")


def import_users(files, snapshot, export):
    """Follows the guide with TLS, and saves a snapshot of Roost that has auth on."""
    report = run(BIN / "kvctl", "backup", "check", snapshot)
    assert 'read key "/flag", write prefix "/inbox/"' in report
    assert 'with one: "app", "root", "web"' in report
    with RoostCluster(3, STABLE_LEADER, init_flags=[], tls=files["node"], autostart=False) as roost:

        def kvctl(*args, **options):
            socket = f"--endpoints=unix:{roost.data(0)}/admin.socket"
            return run(BIN / "kvctl", socket, "--timeout=100s", *args, **options)

        for index in range(3):
            roost.start(index)
        kvctl("init", "--restore", snapshot)
        for user in "root", "app", "web":
            kvctl("user", "password", user, input="secret\n")
        check_clients(roost, files)
        for index in range(3):
            roost.kill(index)
            roost.start(index)
        ctl = check_clients(roost, files)
        stored = b"".join(path.read_bytes() for path in roost.data(0).rglob("*") if path.is_file())
        for prefix in b"", b"\0":
            digest = hashlib.sha256(prefix + b"secret").digest()[:8]
            assert not any(text in stored for text in [b"secret", digest, digest[::-1]])
        ctl("node", "snapshot", "save", export, user="root:secret")


def check_roost_requires_password(snapshot):
    with start_roost(snapshot) as [roost]:
        assert "error" in roost.call("kv/range", **EVERYTHING)
        assert "v" in roost.ctl("--user=root:secret", "get", "a")


def check_etcd_requires_root_certificate(snapshot, files):
    endpoint = f"127.0.0.1:{free_port()}"
    flags = [
        "--client-cert-auth",
        f"--cert-file={files.certificate}",
        f"--key-file={files.key}",
        f"--trusted-ca-file={files.ca}",
    ]
    root = secure_etcdctl(endpoint, files)
    with start_etcd(snapshot, f"https://{endpoint}", flags) as etcd:
        assert run(*root, "get", "a").split() == ["a", "v"]
        assert "user name is empty" in etcd.ctl("get", "a", status=1)
        assert "authentication failed" in etcd.ctl("--user=root:x", "get", "a", status=None)
        run(*root, "auth", "disable")
        assert etcd.ctl("get", "a").split() == ["a", "v"]


@pytest.mark.requires("openssl")
def test_imports_users_and_keeps_auth_on_in_export(tmp_path):
    names = "ca", "node", "batch", "writers"
    files = {name: issue_certificate(tmp_path, name, issuer="ca") for name in names}
    snapshot, export = tmp_path / "users.db", tmp_path / "roost-users.db"
    save_etcd_with_users(files, snapshot)
    import_users(files, snapshot, export)
    check_roost_requires_password(export)
    check_etcd_requires_root_certificate(export, issue_certificate(tmp_path, "root", issuer="root"))
