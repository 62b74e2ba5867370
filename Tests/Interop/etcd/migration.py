#!/usr/bin/env python3
"""Moves data from real etcd to Roost and back. Requires Debian's etcd-server and etcd-client.

Set ETCD_BIN to a directory with the programs of another etcd version.
"""

import base64
import contextlib
import hashlib
import json
import os
import shutil
import subprocess
import sys
import tempfile
import urllib.request
from pathlib import Path

sys.dont_write_bytecode = True
sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "support"))

from node_processes import (
    BIN,
    ENVIRONMENT,
    ETCD,
    STABLE_LEADER,
    EtcdCluster,
    RoostCluster,
    TLSFiles,
    free_port,
)

ETCDCTL, ETCDUTL = (
    shutil.which(name, path=os.environ.get("ETCD_BIN")) for name in ("etcdctl", "etcdutl")
)
ETCD_FLAGS = ["--heartbeat-interval=20", "--election-timeout=200"]
PATIENT = ["--dial-timeout=60s", "--command-timeout=60s"]
EVERYTHING = {"key": "AA==", "range_end": "AA=="}
passed = 0


def check(condition, description):
    global passed
    if not condition:
        sys.exit(f"FAILED: {description}")
    passed += 1


def encode(data):
    return base64.b64encode(data if isinstance(data, bytes) else data.encode()).decode()


def run(*command, code=0, input=""):
    """Runs a command, checks its exit code unless that is None, and returns its output."""
    result = subprocess.run(
        list(map(str, command)),
        env=ENVIRONMENT,
        text=True,
        timeout=120,
        input=input,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
    )
    status = result.returncode
    check(code in (None, status), f"{command} exited with {status}: {result.stdout}")
    return result.stdout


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

    def ctl(self, *args, code=0):
        return run(ETCDCTL, "--endpoints", self.address, *PATIENT, *args, code=code)

    def save(self, name, *args):
        self.ctl(*args, "snapshot", "save", WORK / name)
        return WORK / name


@contextlib.contextmanager
def start_etcd(snapshot=None, secure_url=None, flags=()):
    with EtcdCluster(1, [*ETCD_FLAGS, *flags], autostart=False) as cluster:
        if snapshot:
            run(ETCDUTL or ETCDCTL, "snapshot", "status", snapshot)
            run(ETCDUTL or ETCDCTL, "snapshot", "restore", snapshot, *cluster.member_flags(0))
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
    check("compacted" in response.get("error", ""), f"read at {revision}: {response}")
    output = server.ctl("watch", "--prefix", "", f"--rev={revision}", code=None)
    check("compacted" in output, f"watch from {revision}: {output}")


def check_watch_from_restored_revision(server, revision):
    request = json.dumps({"create_request": {**EVERYTHING, "start_revision": revision}})
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(
        f"http://{server.address}/v3/watch", request.encode(), 120
    ) as stream:
        created, changes = (json.loads(stream.readline())["result"] for _ in range(2))
    kinds = {event.get("type") for event in changes.get("events", [])}
    check(created["created"] and kinds == {"DELETE"}, f"watch from {revision}: {changes}")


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


def test_import():
    """Returns the contents of the imported cluster after some changes, and two snapshots of it."""
    with start_etcd() as etcd:
        empty = etcd.save("empty.db")
        populate(etcd)
        expected = etcd.contents()
        uncompacted = etcd.save("uncompacted.db")
        etcd.call("kv/compaction", revision=expected[0], physical=True)
        compacted = etcd.save("compacted.db")
    with start_roost(empty) as [roost]:
        check(roost.contents() == (1, [], {}) and roost.put("a") == 2, "empty snapshot")
    with start_roost(compacted, "--bump-revision=1000") as [roost]:
        check(roost.contents() == (expected[0] + 1000, *expected[1:]), "bumped revision")
        check_compacted(roost, expected[0] + 1)
    with start_roost(uncompacted, size=3) as nodes:
        for node in nodes:
            check(node.contents() == expected, f"contents of {node.address}")
        check("--bump-revision" in nodes[0].log.read_text(), "warning about the revision")
        check_compacted(nodes[1], expected[0] - 1)
        check_watch_from_restored_revision(nodes[1], expected[0])
        check(nodes[2].put("k/5", "changed") == expected[0] + 1, "first revision after the import")
        nodes[0].call("kv/deleterange", key=encode("k/6"))
        return nodes[1].contents(), [node.save(f"export-{node.index}.db") for node in nodes[:2]]


def test_export(expected, exports):
    """Returns a snapshot of data that has moved from etcd to Roost and back."""
    with start_roost(exports[0]) as [roost]:
        contents = roost.contents()
        check(contents[0] > expected[0] + 10**9 and contents[1:] == expected[1:], "Roost to Roost")
        # No key has this cluster's revision.
        restored = roost.save("restored.db")
    status = json.loads(
        run(ETCDUTL or ETCDCTL, "snapshot", "status", restored, "-w=json").splitlines()[-1]
    )
    check(status["revision"] == contents[0], f"revision in {status}")
    with start_etcd(restored) as etcd:
        check(etcd.contents() == contents, "restored Roost to etcd")
        etcd.ctl("compaction", "--physical", str(etcd.put("a")))
    with start_etcd(exports[1]) as etcd:
        check(etcd.contents() == expected, "Roost to etcd")
        check_compacted(etcd, expected[0] - 1)
        # Compaction makes etcd rebalance the pages that Roost wrote.
        etcd.call("kv/deleterange", key=encode("k/"), range_end=encode("k0"))
        etcd.call("kv/compaction", revision=etcd.put("last"), physical=True)
        expected = etcd.contents()
        again = etcd.save("again.db")
    with start_roost(again) as [roost]:
        check(roost.contents() == expected, "Roost to etcd to Roost")
    return again


def test_damaged_files(snapshot):
    intact = snapshot.read_bytes()
    flipped = bytearray(intact)
    flipped[len(intact) // 2] ^= 1
    for data, message in [
        (flipped, "checksum mismatch"),
        (intact[:8192], "truncated"),
        (intact[:-32], "no checksum"),
        (b"", "not a Roost backup or an etcd snapshot"),
    ]:
        (WORK / "damaged.db").write_bytes(data)
        with RoostCluster(1, autostart=False) as cluster:
            output = run(*cluster.command(0), "--restore", WORK / "damaged.db", code=None)
            snapshots = list(cluster.data(0).glob("*.snapshot*"))
            check(message in output and not snapshots, f"{message}: {output}")


def issue_certificate(name):
    """Returns the files for a user or server. The first one that is issued must be "ca"."""
    files = TLSFiles(WORK / "ca.crt", WORK / f"{name}.crt", WORK / f"{name}.key")
    signer = (
        []
        if name == "ca"
        else ["-CA", files.ca, "-CAkey", WORK / "ca.key", "-addext", "basicConstraints=CA:FALSE"]
    )
    run(
        "openssl",
        "req",
        "-x509",
        "-newkey",
        "ec",
        "-pkeyopt",
        "ec_paramgen_curve:P-256",
        "-nodes",
        "-subj",
        f"/CN={name}",
        "-addext",
        "subjectAltName=IP:127.0.0.1",
        "-keyout",
        files.key,
        "-out",
        files.certificate,
        *signer,
    )
    return files


def check_clients(cluster, files):
    """Runs the clients of etcd's users, which must get the same results from both systems."""

    def ctl(identity, *args, user=None, code=0):
        ca, certificate, key = files[identity]
        return run(
            ETCDCTL,
            f"--endpoints=https://{cluster.endpoints[-1]}",
            f"--cacert={ca}",
            f"--cert={certificate}",
            f"--key={key}",
            *([f"--user={user}"] if user else []),
            *PATIENT,
            *args,
            code=code,
        )

    for identity, user, own, other in [
        ("node", "app:secret", "/app/", "/web/"),
        ("node", "web:secret", "/web/", "/app/"),
        ("batch", None, "/app/", "/web/"),
    ]:
        ctl(identity, "put", own + "key", "value", user=user)
        check("value" in ctl(identity, "get", "--prefix", own, user=user), f"read of {own}")
        check("permission denied" in ctl(identity, "get", other, user=user, code=1), "other prefix")
        ctl(identity, "member", "list", user=user)
        ctl(identity, "endpoint", "status", user=user)
    ctl("node", "get", "--prefix", "/shared/", user="web:secret")
    for denied in ["put /shared/a b", "get /inbox/a", "get /flag2"]:
        output = ctl("node", *denied.split(), user="web:secret", code=1)
        check("permission denied" in output, f"{denied}: {output}")
    check("authentication failed" in ctl("node", "get", "a", user="app:x", code=None), "password")
    ctl("writers", "get", "/app/key", code=1)
    ctl("node", "put", "a", "v", user="root:secret")
    return ctl


def test_users():
    """Follows the guide with TLS, and returns a snapshot of Roost that has auth on."""
    files = {name: issue_certificate(name) for name in ["ca", "node", "batch", "writers"]}
    flags = [*ETCD_FLAGS, "--bcrypt-cost=4"]
    with EtcdCluster(1, flags, tls=files["node"], autostart=False) as etcd:
        etcd.start(0)
        ca, certificate, key = files["node"]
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
            run(
                ETCDCTL,
                f"--endpoints=https://{etcd.endpoints[0]}",
                f"--cacert={ca}",
                f"--cert={certificate}",
                f"--key={key}",
                *PATIENT,
                *args.split(),
            )
        ctl = check_clients(etcd, files)
        ctl("node", "snapshot", "save", WORK / "users.db", user="root:secret")
    report = run(BIN / "kvctl", "backup", "check", WORK / "users.db")
    for text in ['read key "/flag", write prefix "/inbox/"', 'with one: "app", "root", "web"']:
        check(text in report, f"kvctl backup check: {report}")
    with RoostCluster(3, STABLE_LEADER, init_flags=[], tls=files["node"], autostart=False) as roost:

        def kvctl(*args, **options):
            socket = f"--endpoints=unix:{roost.data(0)}/admin.socket"
            return run(BIN / "kvctl", socket, "--timeout=100s", *args, **options)

        for index in range(3):
            roost.start(index)
        kvctl("init", "--restore", WORK / "users.db")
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
            check(not any(text in stored for text in [b"secret", digest, digest[::-1]]), "hash")
        ctl("node", "snapshot", "save", WORK / "roost-users.db", user="root:secret")
    return WORK / "roost-users.db"


def test_auth_stays_on(snapshot):
    with start_roost(snapshot) as [roost]:
        check("error" in roost.call("kv/range", **EVERYTHING), "auth stays on in Roost")
        check("v" in roost.ctl("--user=root:secret", "get", "a"), "the password still works")
    check_etcd_requires_root_certificate(snapshot)


def check_etcd_requires_root_certificate(snapshot):
    key, certificate = WORK / "root.key", WORK / "root.crt"
    secure = f"https://127.0.0.1:{free_port()}"
    run(
        "openssl",
        "req",
        "-x509",
        "-newkey",
        "ec",
        "-pkeyopt",
        "ec_paramgen_curve:P-256",
        "-nodes",
        "-subj",
        "/CN=root",
        "-addext",
        "subjectAltName=IP:127.0.0.1",
        "-keyout",
        key,
        "-out",
        certificate,
    )
    flags = [
        "--client-cert-auth",
        f"--cert-file={certificate}",
        f"--key-file={key}",
        f"--trusted-ca-file={certificate}",
    ]
    root = [
        ETCDCTL,
        f"--endpoints={secure}",
        f"--cacert={certificate}",
        f"--cert={certificate}",
        f"--key={key}",
        *PATIENT,
    ]
    with start_etcd(snapshot, secure, flags) as etcd:
        check(run(*root, "get", "a").split() == ["a", "v"], "root can read with a certificate")
        check("user name is empty" in etcd.ctl("get", "a", code=1), "auth stays on in etcd")
        output = etcd.ctl("--user=root:x", "get", "a", code=None)
        check("authentication failed" in output, "password")
        run(*root, "auth", "disable")
        check(etcd.ctl("get", "a").split() == ["a", "v"], "root can disable auth")


with tempfile.TemporaryDirectory() as directory:
    WORK = Path(directory)
    check(shutil.which(ETCD) and ETCDCTL, "etcd and etcdctl must be installed")
    test_damaged_files(test_export(*test_import()))
    test_auth_stays_on(test_users())
    print(f"etcd/migration.py: {passed} passed, 0 failed")
