#!/usr/bin/env python3
"""Moves data from real etcd to Roost and back. Requires Debian's etcd-server and etcd-client.

usage: etcd-migration.py [--debug]

Set ETCD_BIN to a directory with the programs of another etcd version, and PORT to the first of 40
free ports.
"""

import base64
import json
import os
import shutil
import subprocess
import sys
import tempfile
import time
import urllib.error
import urllib.request
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
BIN = ROOT / ".build" / ("debug" if "--debug" in sys.argv else "release")
PORT = int(os.environ.get("PORT", 17560))
ETCD, ETCDCTL, ETCDUTL = (
    shutil.which(name, path=os.environ.get("ETCD_BIN")) for name in ("etcd", "etcdctl", "etcdutl"))
WORK = Path(tempfile.mkdtemp())
OPENER = urllib.request.build_opener(urllib.request.ProxyHandler({}))
EVERYTHING = {"key": "AA==", "range_end": "AA=="}
processes = []
passed = 0


def check(condition, description):
    global passed
    if not condition:
        sys.exit(f"FAILED: {description}")
    passed += 1


def encode(data):
    return base64.b64encode(data if isinstance(data, bytes) else data.encode()).decode()


def run(*command, code=0):
    """Runs a command, checks its exit code unless that is None, and returns its output."""
    result = subprocess.run(
        command, env={**os.environ, "ETCDCTL_API": "3"}, text=True, timeout=120,
        stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
    status = result.returncode
    check(code in (None, status), f"{command} exited with {status}: {result.stdout}")
    return result.stdout


class Server:
    """A running etcd or kvd process."""

    def __init__(self, port, command):
        self.port, self.address, self.token = port, f"127.0.0.1:{port}", None
        self.log = WORK / f"{len(processes)}.log"
        with open(self.log, "w") as log:
            self.process = subprocess.Popen(command, stdout=log, stderr=log)
        processes.append(self.process)

    def wait(self):
        deadline = time.monotonic() + 60
        while time.monotonic() < deadline and self.process.poll() is None:
            try:
                with OPENER.open(f"http://{self.address}/health", timeout=5):
                    return self
            except OSError:
                time.sleep(0.1)
        sys.exit(f"FAILED: the server didn't start:\n{self.log.read_text()[-4000:]}")

    def stop(self):
        self.process.kill()
        self.process.wait()

    def call(self, method, **fields):
        """Calls the JSON gateway and returns the first message or the error."""
        headers = {"Authorization": self.token} if self.token else {}
        request = urllib.request.Request(
            f"http://{self.address}/v3/{method}", json.dumps(fields).encode(), headers)
        try:
            with OPENER.open(request, timeout=30) as response:
                return json.loads(response.readline())
        except urllib.error.HTTPError as error:
            return {"error": error.read().decode()}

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
        return run(ETCDCTL, "--endpoints", self.address, *args, code=code)

    def save(self, name, *args):
        self.ctl(*args, "snapshot", "save", WORK / name)
        return WORK / name


def start_etcd(snapshot=None, *args):
    peer, client = f"http://127.0.0.1:{PORT + 1}", f"http://127.0.0.1:{PORT}"
    member = [
        "--name=e", f"--data-dir={WORK}/etcd-{len(processes)}", f"--initial-cluster=e={peer}",
        f"--initial-advertise-peer-urls={peer}"]
    if snapshot:
        run(ETCDUTL or ETCDCTL, "snapshot", "status", snapshot)
        run(ETCDUTL or ETCDCTL, "snapshot", "restore", snapshot, *member)
    return Server(PORT, [
        ETCD, *member, f"--listen-peer-urls={peer}", f"--listen-client-urls={client}",
        f"--advertise-client-urls={client}", "--heartbeat-interval=20", "--election-timeout=200",
        *args])


def kvd_command(snapshot, data, *args, node=1, size=1):
    peers = ",".join(f"{n}=127.0.0.1:{PORT + 10 + n}" for n in range(1, size + 1))
    return [
        BIN / "kvd", f"--id={node}", f"--cluster-id={len(processes) - node + 2:x}",
        f"--peers={peers}", f"--data-dir={data}", "--bootstrap", f"--restore={snapshot}", *args]


def start_roost(snapshot, *args, size=1):
    nodes = []
    for node in range(1, size + 1):
        data = WORK / f"roost-{len(processes)}"
        command = kvd_command(snapshot, data, *args, node=node, size=size)
        nodes.append(Server(PORT + 10 + node, command))
    return [node.wait() for node in nodes]


def check_compacted(server, revision):
    response = server.call("kv/range", revision=revision, **EVERYTHING)
    check("compacted" in response.get("error", ""), f"read at {revision}: {response}")
    output = server.ctl("watch", "--prefix", "", f"--rev={revision}", code=None)
    check("compacted" in output, f"watch from {revision}: {output}")


def populate(etcd):
    """Writes keys of many sizes and histories, and ends with a deletion that is compacted."""
    etcd.call("lease/grant", ID=7, TTL=600)
    lease = etcd.call("lease/grant", TTL=900)["ID"]
    for batch in range(12):
        etcd.call("kv/txn", success=[
            {"request_put": {"key": encode(f"k/{(batch * 70 + n) * 37 % 700}"),
                             "value": encode(os.urandom(n * n // 3))}} for n in range(100)])
    etcd.put("large", os.urandom(200_000), lease=lease)
    etcd.put(b"\0\xff", "", lease=7)
    etcd.put("x" * 9000)
    etcd.call("kv/deleterange", key=encode("x"), range_end=encode("y"))
    etcd.call("kv/deleterange", key=encode("k/1"), range_end=encode("k/2"))


def test_round_trip():
    etcd = start_etcd().wait()
    empty = etcd.save("empty.db")
    populate(etcd)
    expected = etcd.contents()
    uncompacted = etcd.save("uncompacted.db")
    etcd.call("kv/compaction", revision=expected[0], physical=True)
    compacted = etcd.save("compacted.db")
    etcd.stop()

    (roost,) = start_roost(empty)
    check(roost.contents() == (1, [], {}) and roost.put("a") == 2, "empty snapshot")
    roost.stop()
    (roost,) = start_roost(compacted, "--bump-revision=1000")
    check(roost.contents() == (expected[0] + 1000, *expected[1:]), "bumped revision")
    check_compacted(roost, expected[0] + 1)
    roost.stop()

    nodes = start_roost(uncompacted, size=3)
    for node in nodes:
        check(node.contents() == expected, f"contents of {node.address}")
        check("--bump-revision" in node.log.read_text(), "warning about the revision")
    check_compacted(nodes[1], expected[0] - 1)
    check(nodes[2].put("k/5", "changed") == expected[0] + 1, "first revision after the import")
    nodes[0].call("kv/deleterange", key=encode("k/6"))
    expected = nodes[1].contents()
    exports = [node.save(f"export-{node.port}.db") for node in nodes[:2]]
    for node in nodes:
        node.stop()

    (roost,) = start_roost(exports[0])
    contents = roost.contents()
    check(contents[0] > expected[0] + 10**9 and contents[1:] == expected[1:], "Roost to Roost")
    # No key has this cluster's revision.
    restored = roost.save("restored.db")
    roost.stop()
    status = json.loads(run(ETCDUTL or ETCDCTL, "snapshot", "status", restored, "-w=json")
                        .splitlines()[-1])
    check(status["revision"] == contents[0], f"revision in {status}")
    etcd = start_etcd(restored).wait()
    check(etcd.contents() == contents, "restored Roost to etcd")
    etcd.ctl("compaction", "--physical", str(etcd.put("a")))
    etcd.stop()
    etcd = start_etcd(exports[1]).wait()
    check(etcd.contents() == expected, "Roost to etcd")
    check_compacted(etcd, expected[0] - 1)
    # Compaction makes etcd rebalance the pages that Roost wrote.
    etcd.call("kv/deleterange", key=encode("k/"), range_end=encode("k0"))
    etcd.call("kv/compaction", revision=etcd.put("last"), physical=True)
    expected = etcd.contents()
    again = etcd.save("again.db")
    etcd.stop()
    (roost,) = start_roost(again)
    check(roost.contents() == expected, "Roost to etcd to Roost")
    roost.stop()
    return again


def test_damaged_files(snapshot):
    intact = snapshot.read_bytes()
    flipped = bytearray(intact)
    flipped[len(intact) // 2] ^= 1
    for data, message in [
        (flipped, "checksum mismatch"), (intact[:8192], "truncated"), (intact[:-32], "no checksum"),
        (b"", "not a Roost backup or an etcd snapshot"),
    ]:
        (WORK / "damaged.db").write_bytes(data)
        output = run(*kvd_command(WORK / "damaged.db", WORK / "damaged"), code=None)
        check(message in output and not (WORK / "damaged").exists(), f"{message}: {output}")


def test_auth():
    etcd = start_etcd().wait()
    etcd.put("a")
    for args in ["user add root:secret", "user grant-role root root", "auth enable"]:
        etcd.ctl(*args.split(), code=None)
    snapshot = etcd.save("auth.db", "--user=root:secret")
    etcd.stop()
    (roost,) = start_roost(snapshot)
    log = roost.log.read_text()
    check("AUTHENTICATION IS OFF" in log and "1 etcd user" in log, f"auth warnings: {log}")
    check("1 etcd user" in run(BIN / "kvctl", "backup", "check", snapshot), "kvctl backup check")
    output = run(BIN / "kvctl", "--endpoints", roost.address, "auth", "on", "--print-token")
    token = max(output.split(), key=len)
    snapshot = roost.save("roost-auth.db", f"--user=admin:{token}")
    roost.stop()

    (roost,) = start_roost(snapshot)
    check("error" in roost.call("kv/range", **EVERYTHING), "auth stays on in Roost")
    roost.token = token
    check(len(roost.contents()[1]) == 1, "the token still works")
    roost.stop()
    check_etcd_requires_root_certificate(snapshot)


def check_etcd_requires_root_certificate(snapshot):
    key, certificate, secure = WORK / "root.key", WORK / "root.crt", f"https://127.0.0.1:{PORT + 2}"
    run("openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes",
        "-subj", "/CN=root", "-addext", "subjectAltName=IP:127.0.0.1", "-keyout", key,
        "-out", certificate)
    etcd = start_etcd(
        snapshot, f"--listen-client-urls=http://127.0.0.1:{PORT},{secure}", "--client-cert-auth",
        f"--cert-file={certificate}", f"--key-file={key}", f"--trusted-ca-file={certificate}")
    root = [ETCDCTL, f"--endpoints={secure}", f"--cacert={certificate}", f"--cert={certificate}",
            f"--key={key}", "--dial-timeout=60s", "--command-timeout=60s"]
    check(run(*root, "get", "a").split() == ["a", "v"], "root can read with a certificate")
    check("user name is empty" in etcd.ctl("get", "a", code=1), "auth stays on in etcd")
    check("authentication failed" in etcd.ctl("--user=root:x", "get", "a", code=None), "password")
    run(*root, "auth", "disable")
    check(etcd.ctl("get", "a").split() == ["a", "v"], "root can disable auth")
    etcd.stop()


try:
    check(ETCD and ETCDCTL, "etcd and etcdctl must be installed")
    test_damaged_files(test_round_trip())
    test_auth()
    print(f"etcd-migration.py: {passed} passed, 0 failed")
finally:
    for process in processes:
        process.kill()
        process.wait()
    shutil.rmtree(WORK, ignore_errors=True)
